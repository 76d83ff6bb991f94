"""deploy/systemd: systemd and raftkv accept the unit and its example of settings (F-09)."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.config.inputs import SPELLINGS
from raftkv.config.loader import load
from raftkv.config.settings import env_name
from raftkv.storage.backend.caching import SMALL_BYTES
from tests.support.cli import run_cli
from tests.support.processes import RAFTKV, Program, Server

HERE = Path(__file__).parents[3] / "deploy" / "systemd"
UNIT = HERE / "raftkv.service"
EXAMPLE = HERE / "raftkv.env.example"
KNOWN = {env_name(name) for name in SPELLINGS}

MAX_EXPOSURE = 1.5
"""The score of `systemd-analyze security`, from 0 to 10. The unit scores 1.4."""


def lines_of(section: str, unit: Path = UNIT) -> dict[str, list[str]]:
    """Key -> values in their order."""
    found: dict[str, list[str]] = {}
    current = ""
    for line in unit.read_text().splitlines():
        if line.startswith("["):
            current = line.strip("[]")
        elif line and not line.startswith("#") and current == section:
            key, equals, value = line.partition("=")
            assert equals, line
            found.setdefault(key, []).append(value)
    return found


def environment_of(text: str) -> dict[str, str]:
    """Parses the subset of EnvironmentFile= syntax that the example uses."""
    pairs = (line.partition("=") for line in text.splitlines() if line and not line.startswith("#"))
    return {name: value for name, _, value in pairs}


def own_environment() -> dict[str, str]:
    return dict(each.split("=", 1) for line in lines_of("Service")["Environment"] for each in shlex.split(line))


def test_flags_and_variables_are_known() -> None:
    program, command, *flags = shlex.split(lines_of("Service")["ExecStart"][0])
    assert (Path(program).name, command) == ("raftkv", "serve")
    config = load(flags, own_environment() | environment_of(EXAMPLE.read_text()))
    assert config.notices == ()
    assert (config.name, str(config.data_dir), config.log.format) == ("db1", "/var/lib/raftkv", "json")
    assert config.initial_advertise_peer_urls == config.initial_cluster["db1"]


def test_commented_out_tls_settings_are_valid() -> None:
    text = re.sub(r"^# (ETCD_)", r"\1", EXAMPLE.read_text(), flags=re.MULTILINE).replace("http://", "https://")
    environment = own_environment() | environment_of(text)
    assert environment.keys() <= KNOWN
    assert len(environment) > 18
    config = load([], environment)
    assert config.notices == ()
    assert config.client_tls.client_cert_auth
    assert config.peer_tls.client_cert_auth


def test_data_directory_is_the_state_directory() -> None:
    service = lines_of("Service")
    assert own_environment()["ETCD_DATA_DIR"] == f"/var/lib/{service['StateDirectory'][0]}"
    assert service["EnvironmentFile"] == ["/etc/raftkv/raftkv.env"]
    assert f"u {service['User'][0]} " in (HERE / "raftkv.sysusers").read_text()


def test_systemd_waits_for_readiness_without_a_timeout() -> None:
    """READY=1 may take as long as fetching a snapshot."""
    service = lines_of("Service")
    assert service["Type"] == ["notify"]
    assert service["TimeoutStartSec"] == ["infinity"]
    assert service["Restart"] == ["on-failure"]


def test_a_removed_member_is_not_started_again() -> None:
    """CL-34. It may learn of its removal before it is ready, and systemd treats any exit before READY=1 as a
    failure."""
    [codes] = lines_of("Service")["RestartPreventExitStatus"]
    assert codes.split() == ["0", "2"]


def test_a_backup_to_a_bucket_needs_no_directory() -> None:
    """A path without `-` that does not exist keeps a service from starting."""
    assert lines_of("Service", HERE / "raftkv-backup.service")["ReadWritePaths"] == ["-/backup/raftkv"]


def analyze(*argv: str | Path) -> subprocess.CompletedProcess[str]:
    program = shutil.which("systemd-analyze")
    if program is None:
        pytest.skip("no systemd-analyze on the PATH: it is in Debian's package systemd")
    return subprocess.run([program, *map(str, argv)], capture_output=True, text=True, timeout=60, check=False)


def test_systemd_finds_nothing_wrong(tmp_path: Path) -> None:
    """ExecStart is replaced, because /opt/raftkv does not exist here."""
    copy = tmp_path / UNIT.name
    program = shlex.split(lines_of("Service")["ExecStart"][0])[0]
    copy.write_text(UNIT.read_text().replace(program, shutil.which("true") or "/bin/true"))
    done = analyze("verify", "--man=no", "--recursive-errors=no", copy)
    assert (done.returncode, done.stderr) == (0, "")


def test_exposure() -> None:
    done = analyze("security", "--offline=true", "--no-pager", UNIT)
    if "Unknown" in done.stderr or "unrecognized option" in done.stderr:
        pytest.skip(f"this systemd-analyze cannot analyze files: {done.stderr.strip()}")
    exposure = re.search(r"Overall exposure level for raftkv.service: ([0-9.]+)", done.stdout)
    assert exposure is not None, done.stdout + done.stderr
    assert float(exposure[1]) <= MAX_EXPOSURE


def allowed_system_calls() -> set[str]:
    """The unit's filter, with systemd's groups expanded."""
    listing = re.sub(r"#.*", "", analyze("syscall-filter", "--no-pager").stdout)
    groups = {words[0]: words[1:] for block in listing.split("\n\n") if (words := block.split())}

    def expand(names: list[str]) -> set[str]:
        return {call for name in names for call in (expand(groups[name]) if name.startswith("@") else [name])}

    allowed: set[str] = set()
    for line in lines_of("Service")["SystemCallFilter"]:
        calls = expand(line.removeprefix("~").split())
        allowed = allowed - calls if line.startswith("~") else allowed | calls
    return allowed


@pytest.mark.nightly
def test_the_filter_allows_the_system_calls_of_a_member(tmp_path: Path) -> None:
    """A forbidden call fails with EPERM, which code with a fallback hides."""
    allowed, trace = allowed_system_calls(), tmp_path / "trace"
    if not shutil.which("strace") or subprocess.run(["strace", "-o", trace, "true"], check=False).returncode:
        pytest.skip("no working strace on the PATH: it is in Debian's package strace")
    strace = ("strace", "--daemonize", "--follow-forks", "--output-append-mode", f"--output={trace}")
    server = Server(Program("raftkv", (*strace, *RAFTKV.command)), tmp_path)
    try:
        server.start(120)
        with Client(server.endpoint, timeout=60) as client:
            for key in "abc":
                client.put(key, os.urandom(SMALL_BYTES))
        for command in (("compact", "3"), ("defrag",), ("snapshot", "save", str(tmp_path / "snapshot"))):
            assert run_cli((*command, f"--endpoints={server.endpoint}", "--command-timeout=60s")).returncode == 0
        server.kill9()
        assert server.start(120).terminate(60) == 0
    finally:
        server.stop()
    used = set(re.findall(r"^\d+ +(\w+)\(", trace.read_text(), re.MULTILINE))
    assert {"fdatasync", "mincore"} <= used
    assert used - allowed == set()

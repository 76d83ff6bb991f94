"""The program under the names etcd, etcdctl and etcdutl, and command lines as runbooks write them."""

import json
import os
import pty
import shutil
import subprocess
from importlib.metadata import distribution
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.version import ETCD_VERSION
from tests.support.cli import run_cli
from tests.support.etcd_names import EtcdNames
from tests.support.etcd_tools import ETCDCTL_VERSIONS, ToolMissingError, program_of
from tests.support.processes import Server


@pytest.fixture
def names(tmp_path):
    return EtcdNames(tmp_path)


@pytest.fixture(scope="module")
def snapshot(member, tmp_path_factory):
    names = EtcdNames(tmp_path_factory.mktemp("snapshot"))
    output = names.output("etcdctl put k v; etcdctl snapshot save s.db", ETCDCTL_ENDPOINTS=member.endpoint)
    assert output == "OK\nSnapshot saved at s.db\n"
    return names.directory / "s.db"


def real(name, directory):
    try:
        return program_of(ETCDCTL_VERSIONS[0], name, directory)
    except ToolMissingError as missing:
        pytest.skip(str(missing))


def test_pip_installs_none_of_the_names():
    assert [each.name for each in distribution("raftkv").entry_points.select(group="console_scripts")] == ["raftkv"]


def test_versions(names):
    first, *others = names.output("etcd --version").splitlines()
    assert first == f"etcd Version: {ETCD_VERSION}"
    assert [line.partition(":")[0] for line in others] == ["Git SHA", "Go Version", "Go OS/Arch"]
    for command in ("etcdctl version", "etcdctl --version", "etcdutl -w json version"):
        assert names.output(command) == f"{command.split()[0]} version: {ETCD_VERSION}\nAPI version: 3.7\n"


@pytest.mark.parametrize(
    ("command", "has", "lacks"),
    [
        ("etcd --help", "etcd [flags]", "raftkv serve"),
        ("etcd -h", "--log-format=json and --convert-etcd-data=true", "except for the default"),
        ("etcdctl", "  member ", "  serve "),
        ("etcdctl help member add", "Usage: etcdctl member add", "raftkv member"),
        ("etcdctl snapshot --help", "Usage: etcdctl snapshot", "raftkv snapshot"),
        ("etcdutl --help", "  hashkv ", "  get "),
        ("etcdutl defrag -h", "Usage: etcdutl defrag", "--endpoints"),
    ],
)
def test_help_fits_the_name(names, command, has, lacks):
    output = names.output(command)
    assert " ".join(has.split()) in " ".join(output.split())  # help wraps at the terminal width
    assert lacks not in output


@pytest.mark.parametrize(
    ("command", "code", "says"),
    [
        ("etcd grpc-proxy start", 1, "does not support `grpc-proxy`"),
        ("etcd gateway start", 1, "does not support `gateway`"),
        ("etcd --no-such-flag", 2, "See `etcd --help`"),
        ("etcdctl check perf", 1, "Error: this etcdctl is raftkv, which does not support `check`"),
        ("etcdctl backup --data-dir d --backup-dir b", 1, "Error: unknown command 'backup'"),
        ("etcdctl cluster-health", 1, "Error: unknown command 'cluster-health'"),
        ("etcdctl --no-such-flag get k", 1, "Error: unknown flag --no-such-flag"),
        ("etcdctl get", 128, "Error: "),
        ("etcdutl migrate --data-dir d", 1, "does not support `migrate`"),
        ("etcdutl get k", 1, "Error: unknown command 'get'"),
        ("etcdutl snapshot status missing.db", 1, "missing.db"),
        ("etcdutl defrag", 1, "--data-dir"),
        ("etcdutl defrag --data-dir d", 1, "no member to defragment"),
        ("raftkv defrag --data-dir d --cluster", 128, "without --cluster"),
    ],
)
def test_rejected_commands_change_nothing(names, command, code, says):
    done = names.run(command)
    assert (done.returncode, done.stdout) == (code, "")
    assert says in done.stderr
    assert list(names.directory.iterdir()) == [names.bin]


def test_offline_commands_report_in_the_words_of_etcdutl(names, snapshot):
    restored = names.run(f"etcdutl snapshot restore {snapshot} --data-dir d")
    assert restored.stderr.startswith("added member 8e9e05c52164694d with peer URLs http://localhost:2380\n")
    assert names.run("etcdutl defrag --data-dir d").stderr.startswith("finished defragmenting directory d: ")
    (names.directory / "bad.db").write_bytes(snapshot.read_bytes()[:-32] + bytes(32))
    rejected = names.run("etcdutl snapshot restore bad.db --data-dir e")
    assert rejected.stderr.startswith(f"Error: expected sha256 {'0' * 64}, got ")
    assert "bad.db is corrupt" in rejected.stderr


def test_lock_reports_the_failure_of_its_command(names, member):
    done = names.run("etcdctl lock l -- sh -c 'exit 3'", ETCDCTL_ENDPOINTS=member.endpoint)
    assert (done.returncode, done.stderr) == (3, "Error: exit status 3\n")


@pytest.mark.parametrize(("name", "typed", "found"), [("etcdctl", "s", "snapshot"), ("etcdutl", "ha", "hashkv")])
def test_completion_offers_the_commands_of_the_name(names, name, typed, found):
    script = f"""source <({name} completion bash); complete -p {name}
        COMP_LINE='{name} {typed}' COMP_POINT=99 _{name} {name} || true; echo "${{COMPREPLY[@]}}" """
    assert names.output(script) == f"complete -F _{name} {name}\n{found}\n"


@pytest.mark.parametrize(
    "line",
    [
        "--data-dir backup snapshot restore FILE",
        "snapshot --data-dir backup restore FILE",
        "--name restore --skip-hash-check --data-dir=backup snapshot restore FILE",
        "--endpoints 127.0.0.1:1 --cacert=no --cert no --key no snapshot restore FILE --data-dir backup",
        "snapshot restore --insecure-skip-tls-verify FILE --data-dir backup --user root:pw -w table --debug=false",
        "--timeout 5s snapshot restore FILE --data-dir backup --initial-memory-map-size 1024 --initial-cluster-token=",
    ],
)
def test_restore_takes_flags_anywhere(snapshot, tmp_path, line):
    done = run_cli(line.replace("FILE", str(snapshot)).split(), cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "backup" / "member" / "snap" / "data.mdb").exists()


def test_status_ignores_connection_flags(snapshot):
    done = run_cli(["--endpoints=127.0.0.1:1", "-w", "fields", "snapshot", "status", str(snapshot), "--cacert=no"])
    assert b'"Keys" : 1\n' in done.stdout


def test_flags_of_a_command_may_precede_it(run, snapshot):
    assert run("--limit", "1", "--print-value-only", "get", "k").stdout == b"v\n"
    assert b"is healthy" in run("--cluster", "endpoint", "health").stdout


@pytest.mark.slow
@pytest.mark.differential
def test_etcdutl_prints_what_the_real_one_does(names, snapshot):
    etcdutl = real("etcdutl", names.directory)
    for command in ("snapshot status", "hashkv"):
        for form in ("simple", "json", "table", "fields"):
            shutil.copy(snapshot, names.directory)  # the real hashkv writes to the file
            line = f"-w {form} {command} s.db"
            assert names.output(f"etcdutl {line}") == names.output(f"{etcdutl} {line}")
    for line in ("version", f"snapshot restore {snapshot} --data-dir $D", "--data-dir $D defrag"):
        assert names.output(f"etcdutl {line}", D="ours") == names.output(f"{etcdutl} {line}", D="theirs")


def test_etcdctl_is_plain_on_a_terminal_and_never_prompts(names, member):
    """`kubectl exec -it` gives scripts a terminal."""
    with Client(member.endpoint) as client:
        for number in range(11):
            client.put(f"many/{number}", "")
    outer, inner = pty.openpty()
    with os.fdopen(outer, "rb", 0) as screen, os.fdopen(inner, "rb") as terminal:
        command = ("etcdctl", "--endpoints", member.endpoint, "del", "--prefix", "many/")
        streams = {"stdin": terminal, "stdout": terminal, "stderr": terminal}
        subprocess.run(command, env=names.environment(), timeout=60, check=True, **streams)
        assert screen.read(100) == b"11\r\n"


@pytest.mark.slow
def test_etcd_serves_and_etcdutl_defragments_when_it_has_stopped(names):
    server = Server(names.etcd, names.directory).start()
    try:
        assert Path(f"/proc/{server.pid}/cmdline").read_bytes().startswith(b"etcd\0--name=default\0--data-dir=")
        with Client(server.endpoint) as client:
            for _ in range(8):
                client.put("k", os.urandom(1 << 20))
            client.put("k", "last")
        names.output("etcdctl compact --physical 10", ETCDCTL_ENDPOINTS=server.endpoint)
        assert "in use" in names.run("etcdutl defrag --data-dir data").stderr
        assert server.terminate() == 0
        assert all(json.loads(line)["level"] for line in server.log_text().splitlines())

        assert "snapshot save FILE --data-dir" in names.run("etcdutl snapshot status data/member/snap/db").stderr
        for command in ("etcdutl defrag --data-dir data", "etcdctl defrag --data-dir data"):
            assert names.output(command) == ""
        server.start()
        status = json.loads(names.output("etcdctl endpoint status -w json", ETCDCTL_ENDPOINTS=server.endpoint))
        assert status[0]["Status"]["dbSize"] < 1 << 20
        assert names.output("etcdctl get k", ETCDCTL_ENDPOINTS=server.endpoint) == "k\nlast\n"
    finally:
        server.stop()

"""The `raftkv doctor` commands: arguments, output, exit codes and temporary files."""

from __future__ import annotations

import json
import os
import pty
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from raftkv.cli.main import run
from raftkv.config.urls import Url
from raftkv.storage.backend.space.volume import Mount, Volume
from raftkv.storage.wal.errors import WalFullError
from raftkv.tools.doctor import disk as doctor_disk
from raftkv.tools.doctor.disk import Timing
from raftkv.tools.doctor.latency import Latencies
from raftkv.tools.doctor.network import NoResponse, RoundTrips
from tests.support.cli import parse
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV
from tests.support.secure import SecureServer, ctl_flags
from tests.support.small_disk import small_file_system

if TYPE_CHECKING:
    from tests.support.processes import Server

Capture = pytest.CaptureFixture[str]

DISK = Volume(80_000_000_000, 250_000_000_000, Mount(Path("/data"), "ext4", "/dev/sda1", ("rw",), "8:1"), False)
FAST = Timing(Latencies(20_000, 0.000_15, 0.000_3, 0.002, 0.011), 10.0)
SLOW = Timing(Latencies(400, 0.008, 0.012, 0.024, 0.118), 10.0)


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["frobnicate"], "unknown command 'frobnicate'"),
        (["disk", "--duration=0"], "--duration: '0' is not between 0 and an hour"),
        (["disk", "--duration=2h"], "--duration: '2h' is not between 0 and an hour"),
        (["disk", "--duration=-1s"], "--duration: '-1s' is negative"),
        (["disk", "--duration=soon"], "--duration: 'soon' is not a duration; write numbers with units"),
        (["disk", "--size=0"], "--size: 0 is not a number of bytes from 1 to 4,194,304"),
        (["disk", "--size=2k"], "--size: '2k' is not an integer"),
        (["disk", "-o", "xml"], "--output: 'xml' is not one of"),
        (["disk", "x"], "unexpected argument 'x'"),
        (["network"], "missing argument ENDPOINT\n        See `raftkv doctor network --help`"),
        (["network", "h"], "URL 'http://h' must have the form scheme://host:port; the port is missing"),
        (["network", "unix:///run/x"], "unix:///run/x is a socket on this machine\n        Specify an http:// or"),
        (["network", "http://h:1", "--cert=c"], "--cert needs an https:// URL, not http://h:1"),
        (["network", "h:1", "--key=k"], "--cert and --key must be given together"),
    ],
)
def test_usage_errors(argv: list[str], message: str, capsys: Capture) -> None:
    """F-02."""
    assert run(["doctor", *argv]) == 2
    assert capsys.readouterr().err.startswith(f"raftkv: {message}")


@pytest.mark.parametrize(("text", "seconds"), [("5", 5), ("0.5", 0.5), ("30s", 30), ("1m30s", 90), ("200ms", 0.2)])
def test_durations(text: str, seconds: float) -> None:
    """A plain number counts seconds."""
    assert parse("doctor", "disk", f"--duration={text}")["duration"] == seconds


# --- disk -------------------------------------------------------------------------------------------------------------


def judge(monkeypatch: pytest.MonkeyPatch, directory: Path, timing: Timing, *argv: str) -> int:
    """`doctor disk` on a volume with these measurements."""
    monkeypatch.setattr("raftkv.storage.backend.space.volume.volume_of", lambda _directory: DISK)
    monkeypatch.setattr("raftkv.tools.doctor.disk.measure", lambda *_arguments: timing)
    return run(["doctor", "disk", f"--dir={directory}", *argv])


def test_a_fit_disk(monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: Capture) -> None:
    assert judge(monkeypatch, tmp_path, FAST) == 0
    captured = capsys.readouterr()
    assert captured.err == ""
    assert captured.out == (
        f"Directory  {tmp_path}\n"
        "Volume     ext4 on /data from /dev/sda1 (rw), reported as an SSD\n"
        "Space      80 GB free of 250 GB\n"
        "Measured   20,000 writes of 2,300 bytes with an fsync each, in 10.0 s\n"
        "fsync      p50 0.150 ms, p90 0.300 ms, p99 2.00 ms, max 11.0 ms, 2,000 per second\n"
        "\n"
        "OK: suitable for a member: fsync p99 is 2.00 ms.\n"
    )


def test_the_disk_of_an_etcd(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Before a move to raftkv, the data directory of the etcd is the place to measure. None of its files is touched."""
    database = tmp_path / "member" / "snap" / "db"
    database.parent.mkdir(parents=True)
    database.touch()
    assert judge(monkeypatch, tmp_path, FAST) == 0


def test_a_slow_disk(monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: Capture) -> None:
    assert judge(monkeypatch, tmp_path, SLOW) == 1
    _, _, verdict = capsys.readouterr().out.partition("\n\n")
    assert verdict.startswith("PROBLEM: fsync p99 is 24.0 ms, but should be less than 10.0 ms: every write waits")
    assert "\n  Use a faster or less busy drive, give the WAL its own drive (--wal-dir), or raise" in verdict


def test_json(monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: Capture) -> None:
    assert judge(monkeypatch, tmp_path, SLOW, "-ojson") == 1
    report = json.loads(capsys.readouterr().out)
    assert (report["filesystem"], report["rotational"], report["free_bytes"]) == ("ext4", False, 80_000_000_000)
    assert report["fsync"] == {"samples": 400, "p50_s": 0.008, "p90_s": 0.012, "p99_s": 0.024, "max_s": 0.118}
    assert (report["ok"], report["syncs_per_s"], len(report["findings"])) == (False, 40.0, 1)
    assert set(report["findings"][0]) == {"problem", "text", "advice"}


def test_a_real_directory(tmp_path: Path, capsys: Capture) -> None:
    """On any disk the measurements and the exit code are consistent, and no file is left."""
    code = run(["doctor", "disk", f"--dir={tmp_path}", "--duration=0.3", "--size=20000", "-o", "json"])
    report = json.loads(capsys.readouterr().out)
    fsync = report["fsync"]
    assert 0 < fsync["p50_s"] <= fsync["p90_s"] <= fsync["p99_s"] <= fsync["max_s"]
    assert report["elapsed_s"] >= 0.3
    assert report["syncs_per_s"] == pytest.approx(fsync["samples"] / report["elapsed_s"])
    assert code == (0 if report["ok"] else 1)
    assert report["ok"] is not any(finding["problem"] for finding in report["findings"])
    assert list(tmp_path.iterdir()) == []


def rejection(capsys: Capture, directory: Path) -> str:
    assert run(["doctor", "disk", f"--dir={directory}", "--duration=0.1"]) == 1
    captured = capsys.readouterr()
    assert captured.out == ""
    return captured.err


def test_no_directory(tmp_path: Path, capsys: Capture) -> None:
    assert rejection(capsys, tmp_path / "a" / "b") == (
        f"raftkv: there is no directory {tmp_path}/a/b\n"
        f"        Create it, or measure in another directory on the same volume, perhaps --dir={tmp_path}\n"
    )
    assert list(tmp_path.iterdir()) == []


def test_a_file_for_a_directory(tmp_path: Path, capsys: Capture) -> None:
    file = tmp_path / "file"
    file.touch()
    assert rejection(capsys, file).startswith(f"raftkv: {file} is not a directory\n")


def test_a_path_that_cannot_be_read(tmp_path: Path, capsys: Capture) -> None:
    directory = tmp_path / ("x" * 300)
    assert rejection(capsys, directory).startswith(f"raftkv: {directory} cannot be measured: ")


def test_no_permission(tmp_path: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    if os.geteuid() == 0:  # root can write anywhere, so simulate another user
        monkeypatch.setattr(os, "access", lambda *_arguments: False)
    else:
        tmp_path.chmod(0o500)
    assert rejection(capsys, tmp_path).startswith(
        f"raftkv: this user cannot write to {tmp_path}\n        Run this as the user that will run the member\n"
    )


def test_not_enough_space(tmp_path: Path, capsys: Capture) -> None:
    with small_file_system(tmp_path, 40):
        assert rejection(capsys, tmp_path).startswith(
            f"raftkv: not enough space in {tmp_path}: 42 MB free, 67 MB needed\n"
        )
        assert list(tmp_path.iterdir()) == []


def test_a_disk_that_becomes_full_meanwhile(tmp_path: Path) -> None:
    """It is reported as an error of the disk, and no file is left."""
    with small_file_system(tmp_path, 20):
        with pytest.raises(WalFullError):
            doctor_disk.measure(tmp_path, 2300, 0.1)
        assert list(tmp_path.iterdir()) == []


def command(*argv: str | Path) -> list[str]:
    return [sys.executable, "-m", "raftkv", "doctor", *map(str, argv)]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_interrupted(number: signal.Signals, tmp_path: Path) -> None:
    """The temporary files are deleted, and the exit code is that of an interruption."""
    with subprocess.Popen(command("disk", "--dir", tmp_path, "--duration=1m"), stderr=subprocess.PIPE) as process:
        deadline = time.monotonic() + 30
        while len(list(tmp_path.glob("raftkv-doctor-*/*.wal"))) < 2:  # the second one is that of the measurement
            assert time.monotonic() < deadline
            assert process.poll() is None
            time.sleep(0.02)
        process.send_signal(number)
        is_ctrl_c = number is signal.SIGINT
        assert process.wait(PATIENCE_S) == (130 if is_ctrl_c else -number)
        assert process.stderr is not None
        assert process.stderr.read() == (b"raftkv: interrupted\n" if is_ctrl_c else b"")
    assert list(tmp_path.iterdir()) == []


def read_terminal(descriptor: int) -> str:
    """Everything written to a terminal, once no process has it open any more."""
    chunks = []
    with suppress(OSError):  # how Linux reports the end
        while chunk := os.read(descriptor, 4096):
            chunks.append(chunk)
    return b"".join(chunks).decode()


def test_progress_on_a_terminal(tmp_path: Path) -> None:
    """On stderr, so that stdout can go into a pipe."""
    ours, theirs = pty.openpty()
    try:
        argv = command("disk", "--dir", tmp_path, "--duration=1s")
        with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=theirs, text=True) as process:
            os.close(theirs)
            shown = read_terminal(ours)
            assert process.stdout is not None
            printed = process.stdout.read()
    finally:
        os.close(ours)
    assert "measuring" in shown
    assert "measuring" not in printed
    assert printed.startswith("Directory  ")


# --- network ----------------------------------------------------------------------------------------------------------


def network(*argv: str) -> list[str]:
    return ["doctor", "network", *argv]


def test_a_member(member: Server, monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    """H-60: GET /version. By a real clock, one slow response could take the whole duration."""
    monkeypatch.setattr("raftkv.tools.doctor.network.perf_counter", count(step=0.05).__next__)
    code = run(network(member.endpoint, "--duration=0.3", "-o", "json"))
    report = json.loads(capsys.readouterr().out)
    (endpoint,) = report["endpoints"]
    assert endpoint["url"] == f"http://{member.endpoint}"
    assert endpoint["connect_s"] > 0
    assert endpoint["round_trip"]["samples"] >= 2
    assert code == (0 if report["ok"] else 1)


def test_network_report(monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    def measure(url: Url, *_arguments: Any) -> RoundTrips | NoResponse:
        if url.host == "far":
            return NoResponse(url, "Connection refused")
        return RoundTrips(url, 0.001, Latencies(200, 0.000_4, 0.000_6, 0.002, 0.003))

    monkeypatch.setattr("raftkv.tools.doctor.network.measure", measure)
    assert run(network("near:2380")) == 0
    assert capsys.readouterr().out == (
        "http://near:2380  connected in 1.00 ms; 200 round trips: p50 0.400 ms, p90 0.600 ms, p99 2.00 ms, "
        "max 3.00 ms\n\nOK: suitable for a cluster with the default timeouts.\n"
    )
    assert run(network("near:2380", "far:2380")) == 1
    lines = capsys.readouterr().out.splitlines()
    assert lines[1:4] == ["http://far:2380   no response", "", "PROBLEM: http://far:2380: Connection refused."]
    assert run(network("far:2380", "-o", "json")) == 1
    (endpoint,) = json.loads(capsys.readouterr().out)["endpoints"]
    assert endpoint == {"url": "http://far:2380", "error": "Connection refused"}


def test_a_host_name_with_an_empty_part(capsys: Capture) -> None:
    assert run(network("http://db1..example:2380")) == 1
    assert "PROBLEM: http://db1..example:2380: invalid host name" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("flags", "scheme"), [([], "http"), (["--insecure-skip-tls-verify"], "https"), (["--cacert={ca}"], "https")]
)
def test_schemes(
    flags: Sequence[str], scheme: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    """Without a scheme, the TLS flags decide."""
    from tests.support.certificates import Authority

    ca = Authority(tmp_path).ca
    asked: list[tuple[Url, bool]] = []

    def measure(url: Url, _duration: float, context: object, _progress: object) -> NoResponse:
        asked.append((url, context is not None))
        return NoResponse(url, "")

    monkeypatch.setattr("raftkv.tools.doctor.network.measure", measure)
    run(network("h:1", *(flag.format(ca=ca) for flag in flags)))
    assert asked == [(Url(scheme, "h", 1), scheme == "https")]


def test_disk_check_stays_within_its_announced_space(tmp_path: Path) -> None:
    """It needs exactly the disk space that it announces."""
    largest = 0

    def on_progress(_done: int, _all: int) -> None:
        nonlocal largest
        files = list(tmp_path.glob("*/*"))
        largest = max(largest, sum(file.stat().st_blocks * 512 for file in files))

    doctor_disk.measure(tmp_path, 1 << 20, 1.0, on_progress)
    assert 0 < largest <= doctor_disk.TAKEN_BYTES + (1 << 20)


def test_a_tls_failure_is_not_blamed_on_the_firewall(member: Server, tmp_path: Path, capsys: Capture) -> None:
    server = SecureServer(RAFTKV, tmp_path)
    trusting = ctl_flags(server.authority)
    server.start()
    try:
        for argv, advice in (
            ([server.client_url], "Pass the CA that signed it with --cacert"),
            ([server.client_url, *trusting], "with --cert and --key"),
            ([f"http://{server.endpoint}"], "use https://"),
            ([member.endpoint, *trusting], "TLS"),
        ):
            assert run(["doctor", "network", "--duration=0.1", *argv]) == 1
            out = capsys.readouterr().out
            assert advice in out.splitlines()[-1]
            assert "firewall" not in out
    finally:
        server.stop()

"""`raftkv snapshot` and `raftkv backup`: arguments and output. tests/unit/tools and tests/e2e/backup test the rest."""

from __future__ import annotations

import io
import json
import os
import re
import subprocess
import sys
from collections.abc import Sequence
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

from raftkv.cli.commands import backup
from raftkv.cli.commands.snapshot import _describe_offline, _describe_restored, targets_of
from raftkv.cli.framework.connection import GLOBAL, with_environment
from raftkv.cli.main import run
from raftkv.errors import StartError
from raftkv.state.etcdfiles.bbolt.writer import file_start
from raftkv.state.membership.members import Member
from raftkv.testing import Cluster
from raftkv.tools.backup.replay import Replayed
from raftkv.tools.backup.verify import Verified
from raftkv.tools.snapshot.restore import Restored
from raftkv.tools.snapshot.save import SavedOffline, SnapshotStatus
from tests.support.cli import parse, run_cli
from tests.support.processes import free_port

if TYPE_CHECKING:
    from tests.support.processes import Program, Server

Capture = pytest.CaptureFixture[str]

STATUS = SnapshotStatus(0xFAF7B940, 8, -1, 4, 20480, "3.6.0", verified=True)


def target_of(flags: Sequence[str], **variables: str) -> SimpleNamespace:
    """The one member, and the arguments of its client that have an effect."""
    args = parse("snapshot", "save", "f", *flags)
    environ = {f"ETCDCTL_{name}": each for name, each in variables.items()}
    ((url, arguments),) = targets_of(args, with_environment(args, environ)).items()
    target = SimpleNamespace(url=url, **{name: value or None for name, value in arguments.items()})
    target.credentials = target.user and (target.user, target.password)
    target.verify = target.verify or not url.is_tls
    return target


def snapshot_command(*argv: str | Path) -> subprocess.CompletedProcess[str]:
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as err:
        code = run(["snapshot", *map(str, argv)])
    return subprocess.CompletedProcess(argv, code, out.getvalue(), err.getvalue())


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["save"], "missing argument FILE\n        See `raftkv snapshot save --help`"),
        (["save", "f", "--wal-dir=w"], "--wal-dir needs --data-dir"),
        (["save", "f", "--data-dir=d", "--user=root:x"], "--data-dir is for a stopped member, --user for"),
        (["save", "f", "--data-dir=d", "--endpoints=h:1"], "--data-dir is for a stopped member, --endpoints"),
        (["save", "f", "--password=x"], "--password needs --user"),
        (["save", "f", "--command-timeout=30"], "--command-timeout: '30' is not a duration: the unit is missing"),
        (["save", "f", "--user=\udcff:x"], "--user: the name or the password is not UTF-8"),
        (["save", "f", "--command-timeout=5x"], "--command-timeout: '5x' is not a duration"),
        (["save", "f", "--identity=AGE-SECRET-KEY-1"], "unknown flag --identity for"),
        (["restore", "f", "--data-dir", "--name=m1"], "--data-dir needs a value"),
        (["save", "f", "--dial-timeout=-1s"], "--dial-timeout: '-1s' is negative"),
        (["save", "f", "--data-dir=d", "--cacert=c"], "--data-dir is for a stopped member, --cacert for"),
        (["save", "f", "--endpoints=http://a:1", "--cert=c"], "--cert needs an https:// URL, not http://a:1"),
        (["save", "f", "--endpoints=a:1", "--cert=c"], "--cert and --key must be given together"),
        (["save", "f", "--endpoints="], "--endpoints is empty"),
        (["save", "f", "--endpoints=a"], "--endpoints: URL 'http://a' must have the form scheme://host:port"),
        (["status"], "missing argument FILE"),
        (["status", "f", "-w", "xml"], "--write-out: 'xml' is not one of"),
        (["restore"], "missing argument FILE"),
        (["restore", "f", "--bump-revision=5"], "--bump-revision and --mark-compacted must be given together"),
        (["restore", "f", "--mark-compacted"], "--bump-revision and --mark-compacted must be given together"),
        (["restore", "f", "--bump-revision=-5", "--mark-compacted"], "--bump-revision: '-5' is not a number"),
        (["frobnicate"], "unknown command 'frobnicate'"),
    ],
)
def test_usage_errors(argv: list[str], message: str, capsys: Capture) -> None:
    """F-02, CT-23: exit code 2, and no file is changed."""
    assert run(["snapshot", *argv]) == 2
    assert capsys.readouterr().err.startswith(f"raftkv: {message}")


@pytest.mark.parametrize(
    ("flags", "environ", "login"),
    [
        (["--user=root"], {"PASSWORD": "p"}, ("root", "p")),
        (["--user=root:own"], {"PASSWORD": "p"}, ("root", "own")),
        ([], {"USER": "root", "PASSWORD": "p"}, ("root", "p")),
        ([], {"USER": "root:own", "PASSWORD": "p"}, ("root", "own")),
        ([], {"PASSWORD": "p"}, None),
    ],
)
def test_the_password_may_come_from_the_environment(
    flags: list[str], environ: dict[str, str], login: tuple[str, str] | None
) -> None:
    assert target_of(flags, **environ).credentials == login


@pytest.mark.parametrize(
    ("endpoint", "environ", "expected"),
    [
        ("https://m:1", {"CACERT": "ca", "CERT": "c", "KEY": "k"}, ("https://m:1", "ca", "c", "k", False)),
        ("https://m:1", {"INSECURE_SKIP_TLS_VERIFY": "true"}, ("https://m:1", None, None, None, True)),
        ("m:1", {"CACERT": "ca", "INSECURE_SKIP_TLS_VERIFY": "true"}, ("https://m:1", "ca", None, None, True)),
        ("m:1", {"INSECURE_SKIP_TLS_VERIFY": "true"}, ("http://m:1", None, None, None, False)),
        ("m:1", {"INSECURE_TRANSPORT": "false"}, ("https://m:1", None, None, None, False)),
        ("m:1", {"INSECURE_TRANSPORT": "1"}, ("http://m:1", None, None, None, False)),
        (
            "m:1",
            {"INSECURE_TRANSPORT": "0", "INSECURE_SKIP_TLS_VERIFY": "1"},
            ("https://m:1", None, None, None, True),
        ),
        ("http://m:1", {"CACERT": "ca", "INSECURE_SKIP_TLS_VERIFY": "1"}, ("http://m:1", None, None, None, False)),
    ],
)
def test_tls_from_the_environment_as_for_other_commands(
    endpoint: str, environ: dict[str, str], expected: tuple[object, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.rpc.tls.contexts.client_tls", lambda _settings: None)  # the files do not exist
    for target in (target_of(["--endpoints", endpoint], **environ), target_of([], ENDPOINTS=endpoint, **environ)):
        assert (str(target.url), target.ca, target.cert, target.key, not target.verify) == expected


@pytest.mark.parametrize(
    ("flags", "url", "skips"),
    [
        ("--insecure-skip-tls-verify=true", "https://m:1", True),
        ("--insecure-skip-tls-verify=false", "http://m:1", False),
        ("--insecure-transport=false --hex", "https://m:1", False),
        ("--insecure-transport=F", "https://m:1", False),
        ("--insecure-transport --insecure-discovery=false", "http://m:1", False),
        ("--user= --password= --debug=true --max-recv-bytes=9 --max-request-bytes 9", "http://m:1", False),
    ],
)
def test_flags_that_scripts_give_to_every_command(flags: str, url: str, skips: bool) -> None:
    target = target_of(["--endpoints=m:1", *flags.split()])
    assert (str(target.url), not target.verify, target.credentials) == (url, skips, None)


def test_save_accepts_every_connection_flag_of_get() -> None:
    assert parse("snapshot", "save").table.keys() >= GLOBAL.keys()
    assert target_of(["--auth-jwt-token=t", "--dial-timeout=7d"]) == target_of(
        [], AUTH_JWT_TOKEN="t", DIAL_TIMEOUT="1w"
    )
    assert target_of(["--auth-jwt-token=t"]).token == "t"


def test_a_snapshot_while_the_first_member_is_down(
    member: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", f"127.0.0.1:{free_port()}, {member.endpoint}")
    done = snapshot_command("save", tmp_path / "backup.db")
    assert (done.returncode, done.stderr) == (0, "")


def test_flags_may_precede_a_command_or_its_prefix(capsys: Capture) -> None:
    assert run(["snapshot", "--endpoints", "a:1,b", "--debug", "save", "f"]) == 2
    assert "URL 'http://b' must have the form" in capsys.readouterr().err


def test_a_certificate_that_cannot_be_verified_has_its_own_advice(tmp_path: Path, capsys: Capture) -> None:
    with Cluster(1, tls=True) as cluster:
        assert run(["snapshot", "save", str(tmp_path / "f"), f"--endpoints=https://{cluster.endpoints[0]}"]) == 1
    assert "Pass the CA that signed the server's certificate: --cacert FILE" in capsys.readouterr().err


def test_flags_without_effect_cause_a_warning(member: Server, tmp_path: Path, capsys: Capture) -> None:
    file = str(tmp_path / "f")
    assert run(["snapshot", "save", file, f"--endpoints={member.endpoint}", "--command-timeout=7d", "-w", "json"]) == 0
    assert run(["snapshot", "--command-timeout=1s", "status", file, "--hex"]) == 0
    assert run(["snapshot", "restore", file, f"--data-dir={tmp_path / 'new'}", "--etcd-wal-dir=w"]) == 0
    assert run(["snapshot", "save", file, f"--data-dir={tmp_path / 'new'}", "--dial-timeout=1s"]) == 0
    assert capsys.readouterr().err.splitlines() == [
        "raftkv: --write-out has no effect on this command",
        "raftkv: --command-timeout has no effect on this command",
        "raftkv: --hex has no effect on this command",
        "raftkv: --etcd-wal-dir has no effect on a file",
        "raftkv: --dial-timeout has no effect with --data-dir",
    ]


@pytest.mark.parametrize("form", ["raftkv", "etcd"])
def test_standard_output_and_input(form: str, member: Server, tmp_path: Path) -> None:
    def snapshot(*argv: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        return run_cli(["snapshot", *argv], stdin, tmp_path, {"ETCDCTL_ENDPOINTS": member.endpoint})

    assert run_cli(["put", "k", form, f"--endpoints={member.endpoint}"]).returncode == 0
    saved = snapshot("save", "-", f"--format={form}")
    assert saved.returncode == 0
    assert saved.stderr.startswith(b"Snapshot saved at standard output: ")
    cut = snapshot("restore", "-", "--data-dir=new", stdin=saved.stdout[:-40])
    assert cut.returncode == 1
    assert cut.stderr.startswith(b"raftkv: standard input")
    assert list(tmp_path.iterdir()) == []
    (tmp_path / "-").write_bytes(saved.stdout)
    for command in ("status", "hashkv"):
        assert snapshot(command, "-", stdin=saved.stdout).stdout == snapshot(command, "./-").stdout != b""
    assert snapshot("status", "-", stdin=saved.stdout[:-32]).returncode == 0, "without a checksum"
    assert snapshot("restore", "-", "--data-dir=new", stdin=saved.stdout).returncode == 0
    again = snapshot("save", "-", "--data-dir=new", f"--format={form}")
    assert snapshot("hashkv", "-", stdin=again.stdout).stdout == snapshot("hashkv", "./-").stdout


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--user=root", "the password is missing\n        Put it in ETCDCTL_PASSWORD or --password-file"),
        ("--user=root:p", "could read the password"),
        ("--user=root --password=p", "could read the password"),
        ("--auth-jwt-token=t", "Set ETCDCTL_AUTH_JWT_TOKEN"),
        ("--password-file=/nonexistent", "cannot read the password"),
        ("--endpoints=", "--endpoints is empty"),  # as with an unset variable in a script
        ("--endpoints=ftp://a:1", "endpoint 'ftp://a:1'"),
        ("--keep=0", "must be greater than 0"),
    ],
)
def test_backup_usage_errors(
    flags: str, message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    monkeypatch.delenv("ETCDCTL_PASSWORD", raising=False)
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", "127.0.0.1:1")
    assert run(["backup", "run", str(tmp_path), "--once", *flags.split()]) == 2
    assert message in capsys.readouterr().err


def test_a_password_file_wins_over_the_variables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCDCTL_USER", "root:old")
    monkeypatch.setattr("raftkv.client.AsyncClient", dict)
    (tmp_path / "password").write_text("new\n")
    arguments = parse("backup", "run", "b", f"--password-file={tmp_path / 'password'}")
    client = dict(backup._client(arguments))
    assert (client["user"], client["password"]()) == ("root", "new")


def test_a_backup_in_plain_text_needs_no_files_for_tls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCDCTL_CACERT", str(tmp_path / "ca.pem"))
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", "http://127.0.0.1:1,http://127.0.0.1:2")
    arguments = parse("backup", "run", str(tmp_path))
    assert backup._client(arguments).endpoints == ("http://127.0.0.1:1", "http://127.0.0.1:2")


def test_backup_age_is_measured_before_verification(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Reading a large one can take longer than --max-age."""
    name = tmp_path / "20261221T000000Z-00000000" / "base-00000000000000000007-00000000"
    name.parent.mkdir()
    fields = {"format": 1, "cluster_id": "c", "last_index": 7, "term": 3, "revision": 7, "time": 1, "size_bytes": 5}
    fields |= {"taken": 1000, "sha256": ""}
    name.with_suffix(".json").write_text(json.dumps(fields))
    now_s = 1060
    monkeypatch.setattr("raftkv.cli.commands.backup.time", SimpleNamespace(time=lambda: now_s))

    def takes_long(*_: object, **_options: object) -> Verified:
        nonlocal now_s
        now_s += 3600
        return Verified(1, 5)

    monkeypatch.setattr("raftkv.tools.backup.verify.verify", takes_long)
    assert run(["backup", "verify", str(tmp_path), "--max-age=5m"]) == 0
    assert run(["backup", "verify", str(tmp_path), "--max-age=5m"]) == 1


def test_backup_is_replayed_next_to_the_new_member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The user may not write to the directory above."""
    for name in ("target", "here"):
        (tmp_path / name).mkdir()
    monkeypatch.chdir(tmp_path / "here")
    places = []

    def make_snapshot(*arguments: object) -> None:
        places.append(Path(str(arguments[3])).parent.parent)
        raise StartError("no more is needed")

    monkeypatch.setattr("raftkv.tools.backup.replay.make_snapshot", make_snapshot)
    for flags in ((), ("--data-dir=member",), ("--snapshot=file",)):
        assert run(["backup", "restore", str(tmp_path / "target"), *flags]) == 1
        assert places.pop().absolute() == tmp_path / "here"


def test_restore_to_a_snapshot_file_warns_about_member_flags(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    """Otherwise clients of the new cluster would keep using stale data, although both flags were given."""
    made = Replayed(revision=7, time_s=0, entries=1, is_final=True)
    monkeypatch.setattr("raftkv.tools.backup.replay.make_snapshot", lambda *_arguments: made)
    command = ["backup", "restore", str(tmp_path), f"--snapshot={tmp_path / 'moment.db'}"]
    assert run(command) == 0
    assert capsys.readouterr().err == ""
    assert run([*command, "--bump-revision=1000", "--mark-compacted"]) == 0
    assert "give --bump-revision and --mark-compacted to `raftkv snapshot restore`" in capsys.readouterr().err


# --- status -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ([], "faf7b940, 8, 4, 20 kB, 3.6.0\n"),
        (["-w", "simple"], "faf7b940, 8, 4, 20 kB, 3.6.0\n"),
        (["-o", "json"], '{"hash":4210538816,"revision":8,"totalKey":4,"totalSize":20480,"version":"3.6.0"}\n'),
        (["--write-out=json"], '{"hash":4210538816,"revision":8,"totalKey":4,"totalSize":20480,"version":"3.6.0"}\n'),
    ],
)
def test_status_as_etcdutl_prints_it(
    flags: Sequence[str], expected: str, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    """CT-21. The expected lines are those of etcdutl 3.6 for these values."""
    monkeypatch.setattr("raftkv.tools.snapshot.save.snapshot_status", lambda _path, _progress: STATUS)
    assert run(["snapshot", "status", "f", *flags]) == 0
    assert capsys.readouterr() == (expected, "")


def test_closed_stdout_does_not_fail_a_table(monkeypatch: pytest.MonkeyPatch) -> None:
    """As `raftkv snapshot status FILE -w table | true`."""
    monkeypatch.setattr("raftkv.tools.snapshot.save.snapshot_status", lambda _path, _progress: STATUS)
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "w") as stdout:
        monkeypatch.setattr("sys.stdout", stdout)
        assert run(["snapshot", "status", "f", "-w", "table"]) == 0


def test_numbers_in_a_table_are_complete(monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    """Even in a narrow window."""
    monkeypatch.setenv("COLUMNS", "60")
    status = SnapshotStatus(7, 123_456_789_012, 123_456_789_001, 1, 2000, "3.7.0", True)
    monkeypatch.setattr("raftkv.tools.snapshot.save.snapshot_status", lambda *_: status)
    assert run(["snapshot", "status", "f", "-w", "table"]) == 0
    headings, _, row = ([cell.strip() for cell in line.split("|")] for line in capsys.readouterr().out.splitlines()[:3])
    assert headings == ["HASH", "REVISION", "COMPACTED", "TOTAL KEYS", "TOTAL SIZE", "VERSION", "SHA-256"]
    assert row == ["7", "123456789012", "123456789001", "1", "2.0 kB", "3.7.0", "matches"]


def test_status_warns_about_a_missing_checksum(monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    unverified = STATUS._replace(verified=False)
    monkeypatch.setattr("raftkv.tools.snapshot.save.snapshot_status", lambda _path, _progress: unverified)
    assert run(["snapshot", "status", "f"]) == 0
    out, err = capsys.readouterr()
    assert out == "faf7b940, 8, 4, 20 kB, 3.6.0\n"
    assert "this file has no trailing checksum" in err


def test_status_of_a_missing_file(tmp_path: Path, capsys: Capture) -> None:
    assert run(["snapshot", "status", str(tmp_path / "none")]) == 1
    assert capsys.readouterr().err.startswith(f"raftkv: {tmp_path}/none cannot be read: [Errno 2] No such file")
    (tmp_path / "text").write_text("hello\n" * 1000)
    assert run(["snapshot", "status", str(tmp_path / "text")]) == 1
    assert "this is not a raftkv or etcd snapshot" in capsys.readouterr().err


# --- reports ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("saved", "lines"),
    [
        (SavedOffline(4096, 9, 0), ["Snapshot saved at f: 4,096 bytes, up to entry 9 of the log."]),
        (
            SavedOffline(4096, 9, 1, last_term=4),
            [
                "Snapshot saved at f: 4,096 bytes, up to entry 9 of the log.",
                "Including 1 entry from the log that the store did not have yet.",
                "Its log ends in term 4 with entry 9.",
            ],
        ),
    ],
)
def test_output_of_an_offline_save(saved: SavedOffline, lines: list[str]) -> None:
    assert _describe_offline("f", saved).splitlines() == lines


def test_restore_report() -> None:
    alone = Restored(0xA, 0xC, (Member(0xA, ("http://a:1",)),), 8, -1, same_cluster=False)
    assert _describe_restored(Path("d"), "m1", alone, None, "from the same file").splitlines() == [
        "d is now member a (m1) of cluster c, its only member, at revision 8.",
        "When the cluster starts, its revision jumps and its history is compacted, so clients list again.",
        "Start it: raftkv serve --name=m1 --data-dir=d ...",
    ]
    assert "--name='m 1' --data-dir='a b' ..." in _describe_restored(Path("a b"), "m 1", alone, 0, "")  # for a shell
    three = alone._replace(members=alone.members * 3, revision=1008, compacted_revision=1008, same_cluster=True)
    text = _describe_restored(Path("d"), "m1", three, 1000, "from the same file")
    assert "cluster c, one of 3, at revision 1008, compacted at 1008." in text
    assert "jumps" not in text
    assert "Stop all members of the old one" in text
    assert "Restore the others from the same file, then start them all." in text


# --- with real servers and tools --------------------------------------------------------------------------------------


def _ctl(server: Server, version: str, directory: Path, *argv: str) -> subprocess.CompletedProcess[str]:
    from tests.support import etcd_tools
    from tests.support.ctl_steps import tool_environment

    try:
        tool = etcd_tools.etcdctl(version, directory)
    except etcd_tools.ToolMissingError as missing:
        pytest.skip(str(missing))
    command = [str(tool.path), f"--endpoints={server.endpoint}", *argv]
    return subprocess.run(
        command, capture_output=True, text=True, timeout=60, check=False, env=tool_environment(), cwd=directory
    )


def test_save_status_restore_serve(raftkv_server: Server, tmp_path: Path) -> None:
    """CT-21, CT-22: the whole procedure, as a user does it."""
    from raftkv.pb import rpc_pb2
    from tests.support.grpc_calls import Calls, connect

    backup = tmp_path / "backup.db"
    with connect(raftkv_server.endpoint) as channel:
        for number in range(5):
            Calls(channel).KV.Put(rpc_pb2.PutRequest(key=b"k%d" % number, value=b"v"), wait_for_ready=True)
        saved = snapshot_command("save", backup, f"--endpoints={raftkv_server.endpoint}")
        assert saved.returncode == 0, saved.stderr
        size = backup.stat().st_size - 32
        assert saved.stdout == f"Snapshot saved at {backup}: {size:,} bytes, the SHA-256 matches.\n"
        hashed = Calls(channel).Maintenance.HashKV(rpc_pb2.HashKVRequest(revision=4))
    of_file = snapshot_command("hashkv", backup, "--rev=4")
    assert of_file.stdout == f"{hashed.hash}, 4, -1\n"
    as_json = snapshot_command("hashkv", backup, "-w", "json")
    assert json.loads(as_json.stdout).keys() == {"hash", "hashRevision", "compactRevision"}
    future = snapshot_command("hashkv", backup, "--rev=7")
    assert (future.returncode, future.stdout) == (1, "")
    assert "cannot be hashed at revision 7" in future.stderr
    status = snapshot_command("status", backup, "-o", "json")
    assert status.returncode == 0, status.stderr
    fields = json.loads(status.stdout)
    assert fields | {"hash": 0} == {"hash": 0, "revision": 6, "totalKey": 5, "totalSize": size, "version": "3.7.0"}
    raftkv_server.terminate()
    raftkv_server.data_dir.rename(tmp_path / "old")
    restored = snapshot_command(
        "restore",
        backup,
        f"--data-dir={raftkv_server.data_dir}",
        f"--initial-advertise-peer-urls={raftkv_server.peer_url}",
    )
    assert restored.returncode == 0, restored.stderr
    raftkv_server.start()
    with connect(raftkv_server.endpoint) as channel:
        response = Calls(channel).KV.Range(rpc_pb2.RangeRequest(key=b"k", range_end=b"l"), wait_for_ready=True)
        assert [kv.mod_revision for kv in response.kvs] == [2, 3, 4, 5, 6]
        assert response.header.revision > 10**9
    again = snapshot_command("restore", backup, f"--data-dir={raftkv_server.data_dir}")
    assert again.returncode == 1
    assert "a restore never overwrites data" in again.stderr


@pytest.mark.parametrize("version", ["3.5.1", "3.4"])
def test_what_stock_etcdctl_saves(version: str, raftkv_server: Server, tmp_path: Path) -> None:
    """MT-10, MT-11, CT-20: any client can save the backup, and our own tool inspects and restores it."""
    assert _ctl(raftkv_server, version, tmp_path, "put", "k", "v").returncode == 0
    saved = _ctl(raftkv_server, version, tmp_path, "snapshot", "save", "backup.db")
    assert saved.returncode == 0, saved.stderr
    status = snapshot_command("status", tmp_path / "backup.db")
    assert status.returncode == 0, status.stderr
    assert re.fullmatch(r"[0-9a-f]{1,8}, 2, 1, \d+ kB, 3\.6\.0\n", status.stdout)
    restored = snapshot_command("restore", tmp_path / "backup.db", f"--data-dir={tmp_path / 'new'}")
    assert restored.returncode == 0, restored.stderr
    assert "its only member, at revision 2." in restored.stdout


def test_save_in_the_format_of_etcd(member: Server, tmp_path: Path) -> None:
    """What etcd does with such a file is in tests/e2e/etcdfiles."""
    own, of_etcd = tmp_path / "own.db", tmp_path / "etcd.db"
    for path, flags in ((own, ()), (of_etcd, ("--format=etcd",))):
        saved = snapshot_command("save", path, f"--endpoints={member.endpoint}", *flags)
        assert saved.returncode == 0, saved.stderr
    assert own.read_bytes()[:32] != of_etcd.read_bytes()[:32] == file_start()
    assert snapshot_command("hashkv", own).stdout == snapshot_command("hashkv", of_etcd).stdout


def test_save_without_a_server(tmp_path: Path) -> None:
    done = snapshot_command("save", tmp_path / "backup.db", "--endpoints=127.0.0.1:1", "--command-timeout=250ms")
    assert done.returncode == 1
    assert done.stderr.startswith("raftkv: cannot save a snapshot from 127.0.0.1:1: ")
    assert "Check that the member is running" in done.stderr
    assert list(tmp_path.iterdir()) == []


def test_unwritable_destination(member: Server, tmp_path: Path) -> None:
    done = snapshot_command("save", tmp_path / "none" / "backup.db", f"--endpoints={member.endpoint}")
    assert done.returncode == 1
    assert "the snapshot could not be written to" in done.stderr
    assert "No such file or directory" in done.stderr


def test_snapshot_of_the_real_etcd(etcd_server: Server, tmp_path: Path) -> None:
    """CT-20: it can be saved, inspected and restored as one of raftkv."""
    backup = tmp_path / "backup.db"
    for key in ("a", "b", "a"):
        assert _ctl(etcd_server, "3.5.1", tmp_path, "put", key, "v").returncode == 0
    assert snapshot_command("save", backup, f"--endpoints={etcd_server.endpoint}").returncode == 0
    status = snapshot_command("status", backup)
    assert status.stdout.split(", ")[1:3] == ["4", "2"]
    asked = _ctl(etcd_server, "3.5.1", tmp_path, "endpoint", "hashkv")
    assert snapshot_command("hashkv", backup).stdout.split(",")[0] == asked.stdout.split(", ")[1].strip()
    restored = snapshot_command("restore", backup, f"--data-dir={tmp_path / 'new'}")
    assert "its only member, at revision 4." in restored.stdout


@pytest.mark.parametrize("which", ["raftkv_server", pytest.param("etcd_server", marks=pytest.mark.slow)])
def test_with_authentication(which: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    """MT-14, AU-41: only for root, with a token."""
    server: Server = request.getfixturevalue(which)
    backup = tmp_path / "backup.db"
    for command in ("user add root:secret", "user add other:secret", "role add root", "user grant-role root root"):
        done = _ctl(server, "3.5.1", tmp_path, *command.split())
        assert done.returncode == 0, done.stderr
    assert _ctl(server, "3.5.1", tmp_path, "auth", "enable").returncode == 0
    save = "save", backup, f"--endpoints={server.endpoint}"
    for flags in ([], ["--user=root:wrong"], ["--user=nobody:secret"], ["--user=other:secret"], ["--user=root"]):
        done = snapshot_command(*save, *flags)
        assert done.returncode == (2 if flags == ["--user=root"] else 1), (flags, done.stdout)
        assert "--user root" in done.stderr
    assert not backup.exists()
    for flags in (["--user=root:secret"], ["--user=root", "--password=secret"]):
        done = snapshot_command(*save, *flags)
        assert done.returncode == 0, done.stderr
        backup.unlink()


def test_offline_save_of_a_killed_member(subject_program: Program, raftkv_server: Server, tmp_path: Path) -> None:
    """RF-41: the snapshot has the latest acknowledged writes, even if the store does not have them yet."""
    from raftkv.pb import rpc_pb2
    from tests.support.grpc_calls import Calls, connect

    if subject_program.kind != "raftkv":
        pytest.skip("the data directory of another program")
    running = snapshot_command("save", tmp_path / "backup.db", f"--data-dir={raftkv_server.data_dir}")
    assert running.returncode == 1
    assert "is in use by another raftkv" in running.stderr
    with connect(raftkv_server.endpoint) as channel:
        # Right before the kill: a checkpoint would move them from the log to the store.
        for number in range(50):
            Calls(channel).KV.Put(rpc_pb2.PutRequest(key=b"k%d" % number, value=b"v"), wait_for_ready=True)
    raftkv_server.kill9()
    # In its own process, where log lines would reach stderr.
    argv = [sys.executable, "-m", "raftkv", "snapshot", "save", "backup.db", f"--data-dir={raftkv_server.data_dir}"]
    saved = subprocess.run(argv, capture_output=True, text=True, timeout=60, check=False, cwd=tmp_path)
    assert saved.returncode == 0, saved.stderr
    assert "from the log that the store did not have yet." in saved.stdout
    assert saved.stderr == "", "lines of a member's log"
    status = snapshot_command("status", tmp_path / "backup.db", "-o", "json")
    assert (json.loads(status.stdout)["revision"], json.loads(status.stdout)["totalKey"]) == (51, 50)

"""`raftkv history`, `raftkv diff` and `raftkv get --at` on a real member, and the authors from audit logs."""

from __future__ import annotations

import gzip
import json
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest

from raftkv.cli.commands import undelete
from raftkv.cli.commands.authors import in_files
from raftkv.cli.framework.failures import CommandError
from raftkv.cli.main import run as run_command
from raftkv.client import Client, Compacted, EtcdError, OutcomeUnknown
from tests.support.cli import Run, run_cli
from tests.support.etcd_tools import ToolMissingError, older_etcd_program
from tests.support.processes import RAFTKV, Server
from tests.support.waiting import wait_until


def changes(run: Run, *argv: str) -> list[tuple[int, str, int]]:
    """Revision, kind and version."""
    found = json.loads(run("history", *argv, "-o", "json").stdout)["changes"]
    return [(each["revision"], each["kind"], each["version"]) for each in found]


def write_four(endpoint: str, key: str) -> int:
    """Put, put, delete, put, with changes of another key between them. The revision of the first."""
    with Client(endpoint) as client:
        first = client.put(key, "1").header.revision
        client.put(f"{key}-other", "x")
        client.put(key, "22")
        client.delete(key)
        client.put(key, "4")
    return first


def test_every_change_of_a_key(run: Run, member: Server) -> None:
    first = write_four(member.endpoint, "h")
    every = [(first, "put", 1), (first + 2, "put", 2), (first + 3, "delete", 0), (first + 4, "put", 1)]
    assert changes(run, "h") == every
    assert changes(run, "h", "--limit=1") == every[-1:]
    with Client(member.endpoint) as client:
        client.delete("h")
    assert changes(run, "h") == [*every, (first + 5, "delete", 0)]
    lines = run("history", "h").stdout.decode().splitlines()
    assert lines[1].startswith(f"{first + 2}, 20")
    assert lines[1].endswith(" +00:00, put, 2, 2, -, -")


def test_history_after_compaction(run: Run, member: Server) -> None:
    first = write_four(member.endpoint, "c")
    with Client(member.endpoint) as client:
        client.compact(first + 2)
        assert changes(run, "c") == [(first + 2, "put", 2), (first + 3, "delete", 0), (first + 4, "put", 1)]
        client.compact(first + 3)
        assert changes(run, "c") == [(first + 4, "put", 1)]
        client.put("later", "x")
        client.compact(client.put("later", "y").header.revision)
    assert changes(run, "c") == [(first + 4, "put", 1)]


def test_history_of_an_unknown_key(run: Run) -> None:
    done = run("history", "never")
    assert (done.returncode, done.stdout) == (0, b"")
    assert done.stderr == b"There is no such key, and it has no history.\n"


def test_diff(run: Run, member: Server) -> None:
    first = write_four(member.endpoint, "d")
    lines = run("diff", "d", f"{first}..{first + 2}").stdout.decode().splitlines()
    assert lines[0] == f"--- revision {first}: version 1, written at revision {first}"
    assert lines[-2:] == ["-1", "+22"]
    assert run("diff", "d").stdout.decode().splitlines()[0] == f"--- revision {first + 3}: no such key"
    assert run("diff", "d", f"{first + 4}..").stdout == b""


SECRET = b'{"apiVersion":"v1","kind":"Secret","data":{"p":"horse"}}'


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (b"[1.10]", b"[1.1]", ["-  1.10", "+  1.1"]),
        (b"[1]", b"[1] ", ["-[1]", r"+[1]\x20"]),
        (b"[1,\n2]", b"[1,\r\n2]", [r"-[1,\x0a", r"+[1,\x0d\x0a"]),
        (b"\x1b", rb"\x1b", [r"-\x1b", r"+\\x1b"]),
        (b"\x85", "\x85".encode(), [r"-\x85", r"+\xc2\x85"]),
        (None, b"", ["+"]),
        (b"k8s:enc:a:v1:k:\x01", b"k8s:enc:a:v1:k:\x02", [r"-k8s:enc:a:v1:k:\x01", r"+k8s:enc:a:v1:k:\x02"]),
        (SECRET, SECRET + b" ", ["-hidden value 2, 56 bytes", "+hidden value 3, 57 bytes"]),
        (b"same", b"same", []),
    ],
)
def test_diff_is_empty_only_for_equal_bytes(
    member: Server, run: Run, old: bytes | None, new: bytes, expected: list[str]
) -> None:
    with Client(member.endpoint) as client:
        client.delete("bytes")
        if old is not None:
            client.put("bytes", old)
        client.put("bytes", new)
    lines = run("diff", "bytes").stdout.decode().splitlines()
    assert [line for line in lines[2:] if line[0] in "+-"] == expected
    assert json.loads(run("diff", "bytes", "-o", "json").stdout)["diff"] == lines
    assert "horse" not in str(lines)


@pytest.mark.parametrize(
    ("argv", "code", "message"),
    [
        ("history", 128, "expected one argument: the key"),
        ("history a --limit=-1", 4, "--limit=-1 is negative"),
        ("history a --audit-log=/nowhere", 128, "--audit-log: cannot read /nowhere: No such file or directory"),
        ("diff", 128, "diff needs a key"),
        ("diff a 5", 4, "'5' is not a revision range"),
        ("diff a 0..5", 4, "'0..5' is not a revision range"),
        ("diff a 1..99999999999999999999", 4, "'1..99999999999999999999' is not a revision range"),
        ("diff a 1..999999999", 1, "etcdserver: mvcc: required revision"),
        ("diff never-was", 1, "there is no such key, and it has no history"),
    ],
)
def test_invalid_command_line_is_rejected(run: Run, argv: str, code: int, message: str) -> None:
    done = run(*argv.split())
    assert (done.returncode, done.stdout) == (code, b"")
    assert done.stderr.decode().startswith(f"raftkv: {message}")


def test_get_at_a_time(run: Run, member: Server) -> None:
    with Client(member.endpoint) as client:
        revision = client.put("at", "old").revision
        written = client.time_of(revision)
        assert written is not None
        wait_until("a second passes", lambda: datetime.now(UTC).second != written.second)
        client.put("at", "new")
    found = run("get", "at", "--at", written.isoformat())
    assert found.stdout == b"at\nold\n"
    assert f"the newest revision was {revision}" in found.stderr.decode()
    assert run("get", "at", "--at=now").stdout == b"at\nnew\n"
    assert run("get", "at", "--at=now", "--rev=2").returncode == 128
    assert run("get", "at", "--at=soon").returncode == 4


def test_the_history_of_a_key_in_etcd(etcd_server: Server) -> None:
    first = write_four(etcd_server.endpoint, "e")
    with Client(etcd_server.endpoint) as client:
        client.delete("e")
    done = run_cli(("history", "e", f"--endpoints={etcd_server.endpoint}"))
    assert done.stdout.decode().splitlines()[0] == f"{first}, -, put, 1, 1, -, -"
    assert len(done.stdout.splitlines()) == 5
    assert done.stderr.startswith(b"Times are unavailable")
    done = run_cli(("get", "e", "--at=now", f"--endpoints={etcd_server.endpoint}"))
    assert done.returncode == 1
    assert b"does not record when revisions were written" in done.stderr


def test_the_history_of_a_deleted_key_in_an_older_etcd(tmp_path: Path) -> None:
    """Its progress notification may overtake the first event."""
    try:
        program = older_etcd_program(tmp_path)
    except ToolMissingError as reason:
        pytest.skip(str(reason))
    server = Server(program, tmp_path / "etcd")
    try:
        first = write_four(server.start().endpoint, "e")
        with Client(server.endpoint) as client:
            client.delete("e")
        lines = run_cli(("history", "e", f"--endpoints={server.endpoint}")).stdout.decode().splitlines()
        assert lines[0] == f"{first}, -, put, 1, 1, -, -"
        assert len(lines) == 5
    finally:
        server.stop()


# --- authors ----------------------------------------------------------------------------------------------------------


def test_history_shows_authors_from_the_audit_log(tmp_path: Path) -> None:
    log = tmp_path / "audit.log"
    server = Server(RAFTKV, tmp_path, (f"--audit-log={log}",))
    server.start()
    try:
        first = write_four(server.endpoint, "k")
        wait_until("the audit log has the last write", lambda: f'"revision":{first + 4}' in log.read_text())
        for flags in ((f"--audit-log={log}",), ()):  # the member also reads its own log
            done = run_cli(("history", "k", *flags, f"--endpoints={server.endpoint}"))
            methods = [line.rpartition(" ")[2] for line in done.stdout.decode().splitlines()]
            assert methods == ["Put", "Put", "DeleteRange", "Put"]
    finally:
        server.stop()


def test_records_of_an_audit_log(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def record(revision: int, keys: object, method: str = "etcdserverpb.KV/Put", result: str = "OK") -> str:
        fields = {"time": "t", "method": method, "user": f"u{revision}", "keys": keys, "address": "a:1"}
        return json.dumps(fields | {"revision": revision, "result": result}, separators=(",", ":"))

    lines = [
        record(1, ["k"]),
        record(2, ["other"]),  # a call that changed nothing has the revision of the change before it
        record(3, [{"start": "a", "end": "l"}]),
        record(4, [{"start": "a", "end": None}]),
        record(5, [{"base64": "aw=="}]),
        record(6, None, "etcdserverpb.Lease/LeaseRevoke"),
        record(7, ["k"], result="PERMISSION_DENIED"),
        record(8, [{"start": "l", "end": "z"}]),
        '{"time":"t","lost":3}',
        '{"revision":1, this is no record',
    ]
    plain, packed = tmp_path / "plain", tmp_path / "packed"
    plain.write_text("\n".join(lines[:4]))
    packed.write_bytes(gzip.compress("\n".join(lines[4:]).encode()))
    found = in_files([str(plain), str(packed)], b"k", {revision: revision == 6 for revision in range(1, 9)})
    assert [found[each].user for each in sorted(found)] == ["u1", "u3", "u4", "u5", "u6"]
    assert str(found[1]) == "u1 (a:1) Put"
    assert capsys.readouterr().err == f"raftkv: {packed} has 1 lines that are not audit records\n"
    packed.write_bytes(packed.read_bytes()[:-9])
    with pytest.raises(CommandError, match="cannot read"):
        in_files([str(packed)], b"k", {1: False})


def test_a_call_that_changed_nothing_has_no_author(tmp_path: Path) -> None:
    """Such a call has the revision of the change before it, and may be in the log of another member."""

    def log(name: str, *calls: tuple[str, str, str]) -> str:
        records = [
            {"time": time, "method": method, "user": user, "keys": ["k"], "revision": 7, "result": "OK"}
            for time, method, user in calls
        ]
        (tmp_path / name).write_text("".join(f"{json.dumps(record)}\n" for record in records))
        return str(tmp_path / name)

    first = log("m1", ("12:00:01", "KV/DeleteRange", "ann"), ("12:00:02", "KV/DeleteRange", "bob"))
    second = log("m2", ("12:00:03", "Lease/LeaseRevoke", "carl"))
    for files in ((first, second), (second, first)):
        assert in_files(files, b"k", {7: True})[7].user == "ann"


def test_undelete_restores_deleted_keys(run: Run, member: Server) -> None:
    """Needs several transactions. Keys written since then are kept, and keys of expired leases stay deleted."""
    with Client(member.endpoint) as client:
        live, ended = client.leases.grant(600).id, client.leases.grant(600).id
        for number in range(150):
            client.put(f"u/{number:03}", str(number))
        client.put("u/live", "x", lease=live)
        client.put("u/ended", "x", lease=ended)
        before = client.put("other", "x").header.revision
        client.delete(prefix="u/")
        client.leases.revoke(ended)
        client.put("u/007", "new")
        argv = ("undelete", "--prefix", "u/", f"--rev={before}")
        expected = (
            f"150 keys {{}}, as stored at revision {before}.\nKeys that exist and were not changed: 1\n"
            "Keys skipped because their leases have expired: 1\n"
        )
        assert run(*argv, "--dry-run").stdout.decode() == expected.format("would be restored")
        assert client.count(prefix="u/") == 1
        assert run(*argv).stdout.decode() == expected.format("restored")
        found = {kv.key.decode(): (kv.text, kv.lease) for kv in client.range(prefix="u/")}
        assert len(found) == 151
        assert (found["u/007"], found["u/149"], found["u/live"]) == (("new", 0), ("149", 0), ("x", live))
        client.delete("u/000")
        assert run("undelete", "u/000", f"--rev={before}").stdout.startswith(b"1 key restored")
        client.delete("u/000")
        client.compact(client.put("other", "y").header.revision)
    rejected = run("undelete", "u/000", f"--rev={before}")
    assert rejected.returncode == 1
    assert b"from a backup" in rejected.stderr
    assert b"history KEY" in run("undelete", "u/000").stderr


def test_undelete_skips_a_lease_that_expires_meanwhile(member: Server) -> None:
    """The other keys of the same transaction are still restored."""
    with Client(member.endpoint) as client:
        lease = client.leases.grant(600).id
        for name, owner in (("v/1", 0), ("v/2", lease), ("v/3", 0)):
            client.put(name, "x", lease=owner)
        old = list(client.range(prefix="v/"))
        client.delete(prefix="v/")
        client.leases.revoke(lease)
        client.put("v/3", "new")
        tally = undelete._Tally()
        undelete._restore(client, old, tally)
        assert (tally.restored, tally.existing, tally.expired) == (1, 1, 1)
        assert [kv.text for kv in client.range(prefix="v/")] == ["x", "new"]


def test_undelete_failures_have_hints(
    member: Server, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def failing(failure: EtcdError) -> Callable[..., int]:
        def fail(*_: object) -> int:
            raise failure

        return fail

    with Client(member.endpoint) as client:
        revision = client.put("w", "x").header.revision
        client.delete("w")
    argv = ("undelete", "w", f"--endpoints={member.endpoint}")
    monkeypatch.setattr(undelete, "_restore", failing(OutcomeUnknown("the connection is lost")))
    assert run_command([*argv, f"--rev={revision}"]) == 1
    assert f"Run it again with --rev={revision}" in capsys.readouterr().err
    # A member rejects the time of --at before any key is read.
    monkeypatch.setattr(undelete, "revision_at", failing(Compacted("compacted")))
    assert run_command([*argv, "--at=1 minute ago"]) == 1
    assert "Recover the keys from a backup" in capsys.readouterr().err

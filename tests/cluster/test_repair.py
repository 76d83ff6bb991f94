"""A real member with a corrupt store or WAL returns by itself, in the same process, while the others keep serving."""

import json
import os
import shlex
import signal
import urllib.error
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import grpc
import pytest

from raftkv.cli.main import run
from raftkv.storage.wal.reader import verify
from tests.support.cluster import Cluster, Member
from tests.support.elections import STABLE_LEADER
from tests.support.etcd_names import EtcdNames
from tests.support.member_client import rejection_of
from tests.support.patience import PATIENCE_S
from tests.support.processes import START_S, Program
from tests.support.secure import SecureCluster
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real_exec, pytest.mark.slow, pytest.mark.beyond_etcd("etcd does not repair itself")]

NewCluster = Callable[..., Cluster]

KEY, VALUE, WRONG = b"balance", b"1000 coins", b"9000 coins"


def _get(member: Member, path: str) -> tuple[int, str]:
    """(0, "") if the connection fails."""
    try:
        with urllib.request.urlopen(f"{member.client_url}{path}", timeout=PATIENCE_S) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()
    except OSError:
        return 0, ""


def _wait_repaired(member: Member, count: int) -> list[dict[str, Any]]:
    def repairs() -> list[dict[str, Any]] | None:
        assert member.is_running()
        status, body = _get(member, "/raftkv/member")
        found = json.loads(body)["repairs"] if status == 200 else []
        return found if len(found) == count else None

    found = wait_until(f"{member.name} is repaired", repairs)
    member.wait_serving()
    return found


def _open_files(member: Member) -> list[str]:
    paths = (os.path.realpath(each) for each in Path(f"/proc/{member.pid}/fd").iterdir())
    # The reader table is in a new temporary directory at each start.
    return sorted(path if "data.mdb" in path else "lock" for path in paths if "data.mdb" in path or "/lock" in path)


def _member_status(cluster: Cluster, member: Member, capsys: pytest.CaptureFixture[str]) -> dict[str, Any]:
    capsys.readouterr()
    run(["status", "-o", "json", f"--endpoints={','.join(each.endpoint for each in cluster.serving())}"])
    return next(each for each in json.loads(capsys.readouterr().out)["members"] if each["name"] == member.name)


def test_store_and_wal_are_repaired_without_an_operator(
    new_cluster: NewCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Through the link named etcd, which changes the process title, and with a child process for the audit log."""
    cluster = new_cluster(3, "--audit-log=audit.log", program=EtcdNames(tmp_path).etcd).start()
    victim = cluster.leader()
    other = cluster.others(victim)[0]
    victim.client.put(KEY, VALUE)
    cluster.wait_same_hash()
    files = _open_files(victim)

    victim.rot(VALUE, WRONG)
    with pytest.raises(grpc.RpcError) as rejected:
        victim.client.value(KEY)
    assert rejection_of(rejected.value)[0] is grpc.StatusCode.UNAVAILABLE
    assert [each["part"] for each in _wait_repaired(victim, 1)] == ["store"]
    assert victim.client.value(KEY, serializable=True) == VALUE
    assert cluster.leader() is not victim
    assert not other.client.alarms()
    assert _open_files(victim) == files
    assert len(Path(f"/proc/{victim.pid}/task/{victim.pid}/children").read_text().split()) == 1
    assert Path(f"/proc/{victim.pid}/cmdline").read_bytes().startswith(b"etcd\0")
    assert WRONG in (victim.data_dir / "member" / "snap" / "corrupt" / "data.mdb").read_bytes()

    # The last write of the WAL is corrupt, and one peer is down, so the lost vote is unknown.
    victim.client.put(b"acknowledged", b"yes")
    victim.kill9()
    *_, last = verify(victim.data_dir / "member" / "wal")
    content = last.file.read_bytes()
    start = content.rindex(b"rkvF", 0, content.index(b"acknowledged"))
    last.file.write_bytes(content[:start].ljust(len(content), b"\0"))
    absent = cluster.followers()[0]
    absent.kill9()
    victim.spawn()
    wait_until("the repair has begun", lambda: "repairing a corrupt WAL" in _get(victim, "/readyz")[1])
    assert [_get(victim, path)[0] for path in ("/livez", "/readyz", "/health")] == [200, 503, 503]
    assert "raftkv_repair_in_progress 1" in _get(victim, "/metrics")[1]
    assert _member_status(cluster, victim, capsys)["state"] == "repairing"
    assert victim.terminate() == 0
    victim.spawn()
    wait_until("the repair has resumed", lambda: "repairing a corrupt WAL" in _get(victim, "/readyz")[1])
    with closing(HTTPConnection(victim.endpoint, timeout=START_S)) as held:
        held.request("POST", "/v3/kv/put", json.dumps({"key": "aGVsZA=="}))
        absent.spawn()
        assert held.getresponse().status == 200
    assert [each["part"] for each in _wait_repaired(victim, 2)] == ["store", "wal"]
    assert victim.client.value(b"acknowledged", serializable=True) == b"yes"
    assert 'raftkv_repairs_total{part="wal"} 1' in _get(victim, "/metrics")[1]
    absent.wait_serving()
    cluster.wait_same_hash()
    assert len(_member_status(cluster, victim, capsys)["repairs"]) == 2


def test_repair_with_tls_and_the_grpcio_server(subject_program: Program, tmp_path: Path) -> None:
    cluster = SecureCluster(subject_program, tmp_path, 3, (STABLE_LEADER, "--rpc-server=grpcio"))
    with ExitStack() as stack:
        stack.callback(cluster.discard)
        victim = cluster.start().followers()[0]
        victim.client.put(KEY, VALUE)
        cluster.wait_same_hash()
        victim.rot(VALUE, WRONG)
        with pytest.raises(grpc.RpcError) as rejected:
            victim.client.value(KEY)
        assert rejection_of(rejected.value)[0] is grpc.StatusCode.UNAVAILABLE
        victim.wait_logged("repaired corrupt data")
        victim.wait_serving()
        assert victim.client.value(KEY, serializable=True) == VALUE


def test_a_single_member_stops_until_its_files_are_intact(new_cluster: NewCluster) -> None:
    cluster = new_cluster(1).start()
    (member,) = cluster.members
    member.client.put(KEY, VALUE)
    cluster.wait_same_hash()
    member.send_signal(signal.SIGSEGV)
    member.wait_exit()
    cluster.restart(member)
    member.wait_logged("the last process crashed, verifying the store")
    member.terminate()
    data = member.data_dir / "member" / "snap" / "data.mdb"
    cluster.restart(member)
    assert "the last process crashed" not in member.wait_logged("ready to serve client requests")

    member.rot(VALUE, WRONG)
    with pytest.raises(grpc.RpcError):
        member.client.value(KEY)
    assert member.wait_exit() == 1
    assert "no intact copy: the keys 'balance'" in member.tail()
    corrupt = data.read_bytes()
    member.spawn()
    assert member.wait_exit() == 1
    assert data.read_bytes() == corrupt

    data.write_bytes(corrupt.replace(WRONG, VALUE))
    cluster.restart(member)
    assert member.client.value(KEY) == VALUE

    # The store has applied the corrupt entry, so the WAL is simply replaced.
    assert member.terminate() == 0
    (segment,) = (member.data_dir / "member" / "wal").glob("*.wal")
    segment.write_bytes(segment.read_bytes().replace(VALUE, WRONG))
    cluster.restart(member)
    assert member.client.value(KEY) == VALUE


def test_the_printed_command_saves_all_but_the_lost_key(
    new_cluster: NewCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = new_cluster(1).start()
    (member,) = cluster.members
    for key, value in ((KEY, b"outdated"), (KEY, VALUE), (b"other", b"intact")):
        member.client.put(key, value)
    assert member.terminate() == 0
    member.rot(VALUE, WRONG)
    member.spawn()
    assert member.wait_exit() == 1
    command = shlex.split(member.tail().rsplit("`", 2)[1])[1:]
    assert run(command) == 0
    assert "Lost key: balance\n" in capsys.readouterr().out
    assert run(command) == 1
    assert "never overwrites" in capsys.readouterr().err
    member.wipe()
    Path(command[command.index("--data-dir") + 1]).rename(member.data_dir)
    cluster.restart(member)
    assert (member.client.value(KEY), member.client.value(b"other")) == (None, b"intact")


def test_history_that_is_corrupt_on_all_members_is_compacted(subject_program: Program, tmp_path: Path) -> None:
    cluster = SecureCluster(subject_program, tmp_path, 3, ())
    with ExitStack() as stack:
        stack.callback(cluster.discard)
        client = cluster.start().leader().client
        for value in (VALUE, b"second", b"third"):
            client.put(KEY, value)
        cluster.wait_same_hash()
        for member in cluster.members:
            assert member.terminate() == 0
            member.rot(VALUE, WRONG)
        for member in cluster.members:
            member.spawn()
        for member in cluster.members:
            member.wait_serving()
            assert (member.client.value(KEY), member.client.value(KEY, revision=3)) == (b"third", b"second")
            with pytest.raises(grpc.RpcError, match="compacted"):
                member.client.value(KEY, revision=2)
        cluster.wait_same_hash()

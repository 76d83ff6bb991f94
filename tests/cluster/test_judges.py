"""Tests of the checks that the cluster tests use: each check must find the mistakes that it is there for."""

import sys
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import grpc
import pytest

from raftkv.pb import rpc_pb2
from tests.cluster.cluster_load import ClusterLoad, FreshReads
from tests.support import waiting
from tests.support.cluster import Cluster, Member, when_healthy
from tests.support.member_client import UNHEALTHY, Code, MemberClient
from tests.support.processes import RAFTKV, Program, Server, ServerNotServingError
from tests.support.waiting import WaitTimeoutError, stays_true, wait_until


class _Rejected(grpc.RpcError):  # type: ignore[misc]  # grpcio has no stubs
    def __init__(self, code: grpc.StatusCode, text: str) -> None:
        self._answer = code, text

    def code(self) -> grpc.StatusCode:
        return self._answer[0]

    def details(self) -> str:
        return self._answer[1]


# --- FreshReads ---------------------------------------------------------------------------------------------


def _reads() -> FreshReads:
    reads = FreshReads([])
    reads.on_write("a", 5, b"five")
    reads.on_write("a", 7, b"seven")
    return reads


def test_reads_that_keep_the_order_are_right() -> None:
    reads = _reads()
    reads.on_read("b", 5, 7, b"seven")  # it began before the write at 7 was acknowledged, and saw it
    reads.on_read("b", 7, 7, b"seven")
    reads.on_read("b", 7, 9, b"nine")  # a write whose answer never came
    assert reads.floor() == 9
    reads.check()


@pytest.mark.parametrize(
    ("floor", "revision", "value"),
    [
        pytest.param(7, 5, b"five", id="older than what was acknowledged"),
        pytest.param(7, 0, b"", id="not there, though acknowledged"),
        pytest.param(7, 7, b"other", id="another value at the same revision"),
        pytest.param(5, 5, b"seven", id="an old revision with a new value"),
    ],
)
def test_a_wrong_read_is_noticed(floor: int, revision: int, value: bytes) -> None:
    reads = _reads()
    reads.on_read("b", floor, revision, value)
    with pytest.raises(AssertionError, match="1 answers were wrong, 1 reads in all"):
        reads.check()


def test_a_read_that_falls_behind_another_read_is_noticed() -> None:
    reads = _reads()
    reads.on_read("b", 7, 9, b"nine")
    reads.on_read("c", reads.floor(), 7, b"seven")
    with pytest.raises(AssertionError, match="c answered revision 7 when 9 was known"):
        reads.check()


def test_a_second_write_at_the_same_revision_is_noticed() -> None:
    reads = _reads()
    reads.on_write("b", 7, b"another seven")
    reads.on_read("b", 7, 7, b"seven")
    with pytest.raises(AssertionError, match="1 answers were wrong"):
        reads.check()


def test_no_answer_at_all_is_no_success() -> None:
    with pytest.raises(AssertionError, match="nothing was checked"):
        _reads().check()


# --- loads and waits ----------------------------------------------------------------------------------------


def test_the_longest_gap_is_counted_from_where_it_was_asked_for() -> None:
    load = ClusterLoad([], "gaps", threads=0)
    load.acknowledged_at = [10.0, 10.5, 13.0, 13.25]
    assert load.longest_gap_s(10.25) == 2.5
    assert load.longest_gap_s(10.75) == 2.25
    assert load.longest_gap_s(13.0) == 0.25
    assert load.longest_gap_s(20.0) == 0.0


def test_waiting_for_unacknowledged_writes_fails() -> None:
    load = ClusterLoad([], "none", threads=0)
    with pytest.raises(WaitTimeoutError, match="only 0 of 1 writes"):
        load.wait_more(1, timeout_s=0.01)


def test_a_failed_wait_names_the_last_rejection() -> None:
    def reject() -> bool:
        raise _Rejected(Code.UNAVAILABLE, "etcdserver: no leader")

    with pytest.raises(WaitTimeoutError, match="pigs fly; last seen"):
        wait_until("pigs fly", reject, timeout_s=0.01)


def test_a_start_that_fails_leaves_no_process(tmp_path: Path) -> None:
    server = Server(Program("idle", (sys.executable, "-c", "import time; time.sleep(600)")), tmp_path)
    with pytest.raises(ServerNotServingError, match="was not ready"):
        server.start(timeout_s=0.1)
    assert not server.is_running()


def test_a_condition_that_ceases_to_be_true_is_noticed() -> None:
    responses = iter([True, True, False])
    with pytest.raises(AssertionError, match="the sun shines"):
        stays_true("the sun shines", lambda: next(responses), 10)


def test_a_condition_is_looked_at_in_the_end_however_slow_the_machine_is(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = 0.0

    def look_slowly() -> bool:
        nonlocal now_s
        now_s += 60
        return now_s == 60

    clock = SimpleNamespace(monotonic=lambda: now_s, sleep=lambda _: None)
    monkeypatch.setattr(waiting, "time", clock)
    with pytest.raises(AssertionError, match="the sun shines"):
        stays_true("the sun shines", look_slowly, 10)


def test_a_change_is_asked_for_again_only_after_the_passing_rejection() -> None:
    rejections = [_Rejected(*UNHEALTHY), _Rejected(*UNHEALTHY)]

    def change() -> str:
        if rejections:
            raise rejections.pop()
        return "done"

    assert when_healthy(change) == "done"

    def reject() -> str:
        raise _Rejected(Code.NOT_FOUND, "etcdserver: member not found")

    with pytest.raises(_Rejected):
        when_healthy(reject)


# --- members that differ ------------------------------------------------------------------------------------


class _FakeClient:
    """A member that holds one revision, with a hash and a member list of its own."""

    def __init__(self, hash_: int, members: list[str]) -> None:
        self._hash = hash_
        self._members = members

    def revision(self) -> int:
        return 7

    def status(self, _timeout_s: float = 0) -> rpc_pb2.StatusResponse:
        header = rpc_pb2.ResponseHeader(revision=7)
        return rpc_pb2.StatusResponse(header=header, raftAppliedIndex=9)

    def hash_kv(self, revision: int) -> rpc_pb2.HashKVResponse:
        assert revision == 7
        return rpc_pb2.HashKVResponse(hash=self._hash)

    def members(self, linearizable: bool) -> rpc_pb2.MemberListResponse:
        assert not linearizable
        records = [rpc_pb2.Member(name=name, clientURLs=["http://127.0.0.1:1"]) for name in self._members]
        return rpc_pb2.MemberListResponse(members=records)


class _FakeMember(Member):
    def __init__(self, directory: Path, name: str, client: _FakeClient) -> None:
        super().__init__(RAFTKV, directory, name)
        self._fake = client

    @property
    def client(self) -> MemberClient:
        return cast("MemberClient", self._fake)

    @property
    def is_serving(self) -> bool:
        return True


def _fakes(directory: Path, *clients: _FakeClient) -> Cluster:
    cluster = Cluster(RAFTKV, directory, size=0)
    cluster.members = [_FakeMember(directory / f"m{n}", f"m{n}", client) for n, client in enumerate(clients)]
    return cluster


def test_members_that_hold_the_same_are_the_same(tmp_path: Path) -> None:
    cluster = _fakes(tmp_path, *[_FakeClient(11, ["m0", "m1"])] * 2)
    assert cluster.wait_same_hash() == 7
    assert [member.name for member in cluster.wait_same_members()] == ["m0", "m1"]


def test_members_with_different_hashes_are_noticed(tmp_path: Path) -> None:
    cluster = _fakes(tmp_path, _FakeClient(11, []), _FakeClient(11, []), _FakeClient(12, []))
    with pytest.raises(AssertionError, match="the members differ at revision 7"):
        cluster.wait_same_hash()


@pytest.mark.parametrize("other", [["m0"], ["m0", ""], ["m0", "m2"]], ids=["fewer", "not started", "another"])
def test_members_with_different_lists_are_noticed(tmp_path: Path, other: list[str]) -> None:
    cluster = _fakes(tmp_path, _FakeClient(11, ["m0", "m1"]), _FakeClient(11, other))
    with pytest.raises(WaitTimeoutError):
        cluster.wait_same_members(timeout_s=0.01)

"""The checkers of the cluster tests detect the violations that they are meant to."""

from pathlib import Path
from typing import cast

import pytest

from chaos.history import Kind, Op, Outcome
from raftkv.pb import rpc_pb2
from tests.cluster.cluster_load import checked_registers
from tests.support.cluster import Cluster, Member
from tests.support.member_client import MemberClient
from tests.support.patience import EXPIRES_S
from tests.support.processes import RAFTKV
from tests.support.waiting import WaitTimeoutError


def test_registers_fail_without_any_read() -> None:
    with pytest.raises(AssertionError, match="no read succeeded"), checked_registers([]):
        pass


def test_registers_fail_after_a_stale_read() -> None:
    """tests/tooling/chaos has the other violations."""
    write = Op(0, "register", "a", "m0", Kind.WRITE, "key", 1.0, "new", returned_s=2.0, took=True, revision=5)
    read = Op(1, "register", "b", "m1", Kind.READ, "key", 3.0, returned_s=4.0, revision=5)
    write.outcome = read.outcome = Outcome.OK
    with pytest.raises(AssertionError, match="not linearizable"), checked_registers([]) as workload:
        workload.history.ops += [write, read]


# --- diverged members -------------------------------------------------------------------------------------------------


class _FakeClient:
    """A member at a fixed revision, with its own hash and member list."""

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


def test_equal_members_pass(tmp_path: Path) -> None:
    cluster = _fakes(tmp_path, *[_FakeClient(11, ["m0", "m1"])] * 2)
    assert cluster.wait_same_hash() == 7
    assert [member.name for member in cluster.wait_same_members()] == ["m0", "m1"]


def test_different_hashes_are_detected(tmp_path: Path) -> None:
    cluster = _fakes(tmp_path, _FakeClient(11, []), _FakeClient(11, []), _FakeClient(12, []))
    with pytest.raises(AssertionError, match="the members differ at revision 7"):
        cluster.wait_same_hash()


@pytest.mark.parametrize("other", [["m0"], ["m0", ""], ["m0", "m2"]], ids=["fewer", "not started", "another"])
def test_different_member_lists_are_detected(tmp_path: Path, other: list[str]) -> None:
    cluster = _fakes(tmp_path, _FakeClient(11, ["m0", "m1"]), _FakeClient(11, other))
    with pytest.raises(WaitTimeoutError):
        cluster.wait_same_members(timeout_s=EXPIRES_S)

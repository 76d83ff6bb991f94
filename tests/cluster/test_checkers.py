"""The checkers of the cluster tests detect the violations that they are meant to."""

from pathlib import Path
from typing import cast

import pytest

from raftkv.pb import rpc_pb2
from tests.cluster.cluster_load import FreshReads
from tests.support.cluster import Cluster, Member
from tests.support.member_client import MemberClient
from tests.support.processes import RAFTKV
from tests.support.waiting import WaitTimeoutError

# --- FreshReads ---------------------------------------------------------------------------------------------


def _reads() -> FreshReads:
    reads = FreshReads([])
    reads.on_write("a", 5, b"five")
    reads.on_write("a", 7, b"seven")
    return reads


def test_linearizable_reads_pass() -> None:
    reads = _reads()
    reads.on_read("b", 5, 7, b"seven")  # started before the write at 7 was acknowledged, and saw it
    reads.on_read("b", 7, 7, b"seven")
    reads.on_read("b", 7, 9, b"nine")  # a write that got no response
    assert reads.floor() == 9
    reads.check()


@pytest.mark.parametrize(
    ("floor", "revision", "value"),
    [
        pytest.param(7, 5, b"five", id="older than what was acknowledged"),
        pytest.param(7, 0, b"", id="missing although acknowledged"),
        pytest.param(7, 7, b"other", id="another value at the same revision"),
        pytest.param(5, 5, b"seven", id="an old revision with a new value"),
    ],
)
def test_wrong_read_is_detected(floor: int, revision: int, value: bytes) -> None:
    reads = _reads()
    reads.on_read("b", floor, revision, value)
    with pytest.raises(AssertionError, match="1 wrong responses in 1 reads"):
        reads.check()


def test_read_older_than_an_earlier_read_is_detected() -> None:
    reads = _reads()
    reads.on_read("b", 7, 9, b"nine")
    reads.on_read("c", reads.floor(), 7, b"seven")
    with pytest.raises(AssertionError, match="c returned revision 7 when 9 was known"):
        reads.check()


def test_two_writes_at_one_revision_are_detected() -> None:
    reads = _reads()
    reads.on_write("b", 7, b"another seven")
    reads.on_read("b", 7, 7, b"seven")
    with pytest.raises(AssertionError, match="1 wrong responses"):
        reads.check()


def test_check_fails_without_any_read() -> None:
    with pytest.raises(AssertionError, match="nothing was checked"):
        _reads().check()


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
        cluster.wait_same_members(timeout_s=0.01)

"""What a member without data learns from its peers, and when it must not start (F-71, F-72, RF-72)."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import AsyncIterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.errors import StartError
from raftkv.pb import peer_pb2
from raftkv.rpc.causes import Cause
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.listener import Listener
from raftkv.rpc.service import Service, build_routes
from raftkv.server.bootstrap import initial_cluster as module
from raftkv.server.bootstrap import lost_member, peer_check
from raftkv.server.bootstrap.data_dir import boot
from raftkv.server.bootstrap.initial_cluster import InitialCluster, static_initial_cluster
from raftkv.server.bootstrap.peer_check import reject_if_peers_running
from raftkv.state.membership.members import Member
from raftkv.storage.wal.errors import WalIoError
from raftkv.storage.wal.wal import Wal
from tests.support.async_waiting import until
from tests.support.stopped_member import close
from tests.unit.server.peers_support import PEER_SERVER_LIMITS, bound_socket

OWN = "http://127.0.0.1:1"
"""No server listens here."""


class FakePeer:
    """A peer URL. It returns `response`, hangs if that is None, and rejects connections once closed."""

    def __init__(self) -> None:
        self._sock = bound_socket()
        self.url = f"http://127.0.0.1:{self._sock.getsockname()[1]}"
        self.response: peer_pb2.MembersResponse | Code | bytes | None = None
        self.requests = 0
        self._listener: Listener | None = None

    async def open(self) -> None:
        if self._listener is not None:
            return
        routes = build_routes((Service("raftkvpb.Peer").unary("Members", self._members),))
        self._listener = Listener(asyncio.get_running_loop(), routes, None, PEER_SERVER_LIMITS)
        await self._listener.start(self._sock)

    def _members(self, call: Any, _message: bytes) -> None:
        self.requests += 1
        if isinstance(self.response, Code):
            call.fail(self.response, "not now")
        elif isinstance(self.response, bytes):
            call.reply(self.response)
        elif self.response is not None:
            call.reply(self.response.SerializeToString())

    def close(self) -> None:
        if self._listener is not None:
            self._listener.close()
        self._sock.close()


@pytest.fixture
async def b() -> AsyncIterator[FakePeer]:
    with closing(FakePeer()) as peer:
        yield peer


@pytest.fixture
async def c() -> AsyncIterator[FakePeer]:
    with closing(FakePeer()) as peer:
        yield peer


@pytest.fixture(autouse=True)
def _no_long_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lost_member, "RETRY_S", 0.01)
    monkeypatch.setattr(lost_member, "CALLED_WITHIN_S", -1.0)


def config(directory: Path, members: str, *argv: str, state: str = "new", name: str = "a") -> Config:
    """Member `a` at OWN, with these others in its --initial-cluster."""
    named = (f"--name={name}", f"--data-dir={directory / name}", f"--initial-advertise-peer-urls={OWN}")
    return load([*named, f"--initial-cluster={members}", f"--initial-cluster-state={state}", *argv], {})


async def find(settings: Config, *peers: FakePeer, on_wait=lambda _reason: None) -> InitialCluster:
    """With --replace-lost-member=false. test_lost_member.py has the default."""

    async def report(reason: str, _has_leader: bool) -> None:
        on_wait(reason)

    for each in peers:
        await each.open()
    return await lost_member.LostMember(replace(settings, replace_lost_member=False), None, report).find_cluster()


async def why_it_waits(settings: Config, *peers: FakePeer) -> str:
    with pytest.raises(pytest.fail.Exception) as waiting:
        await find(settings, *peers, on_wait=pytest.fail)
    assert not settings.data_dir.exists()
    return str(waiting.value)


async def rejection(settings: Config, *peers: FakePeer) -> StartError:
    with pytest.raises(StartError) as rejected:
        await find(settings, *peers)
    assert not settings.data_dir.exists(), "nothing is created before the checks pass"
    return rejected.value


def member(member_id: int, *urls: str, name: str = "", data_id: int = 0, learner: bool = False) -> Any:
    return peer_pb2.MemberRecord(ID=member_id, name=name, peerURLs=urls, data_id=data_id, isLearner=learner)


# --- a new cluster ----------------------------------------------------------------------------------------------------


def test_all_members_compute_same_ids_from_same_settings(tmp_path: Path) -> None:
    """CL-04, CL-05."""
    pairs = [f"{name}=http://127.0.0.1:{port}" for name, port in (("a", 1), ("b", 2), ("c", 3), ("c", 4))]
    made = {}
    for name, url in (("a", "1"), ("b", "2"), ("c", "3,http://127.0.0.1:4")):
        pairs.append(pairs.pop(0))
        argv = (f"--name={name}", f"--initial-advertise-peer-urls=http://127.0.0.1:{url}")
        made[name] = static_initial_cluster(load([*argv, f"--initial-cluster={','.join(pairs)}"], {}))
    clusters = list(made.values())
    assert len({each.cluster_id for each in clusters}) == 1
    assert all(each.members == clusters[0].members for each in clusters)
    assert [each.id for each in clusters[0].members] == sorted({each.member_id for each in clusters})
    assert {each.peer_urls for each in clusters[0].members} == {
        ("http://127.0.0.1:1",),
        ("http://127.0.0.1:2",),
        ("http://127.0.0.1:3", "http://127.0.0.1:4"),
    }
    assert [(each.removed, each.joins) for each in clusters] == [((), False)] * 3


def test_different_token_yields_different_cluster(tmp_path: Path) -> None:
    """CL-04."""
    members = f"a={OWN},b=http://127.0.0.1:2"
    one, other = (
        static_initial_cluster(config(tmp_path, members, f"--initial-cluster-token={token}")) for token in "xy"
    )
    assert one.cluster_id != other.cluster_id
    assert {each.id for each in one.members}.isdisjoint(each.id for each in other.members)


async def test_unavailable_peers_do_not_delay_bootstrap(tmp_path: Path, b: FakePeer, c: FakePeer) -> None:
    """F-71."""
    settings = config(tmp_path, f"a={OWN},b={b.url},c={c.url}")
    b.close()
    c.response = Code.UNAVAILABLE
    assert await find(settings, c) == static_initial_cluster(settings)
    assert c.requests == 1


async def test_hung_peer_does_not_block_bootstrap(tmp_path: Path, b: FakePeer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module.fetch_members, "__defaults__", (0.1,))
    settings = config(tmp_path, f"a={OWN},b={b.url}")
    assert await find(settings, b) == static_initial_cluster(settings)


def known(settings: Config, *, name: str = "", removed: bool = False, cluster_id: int = 0) -> peer_pb2.MembersResponse:
    """The response of a peer in the same cluster, which knows this member as `name`."""
    initial = static_initial_cluster(settings)
    records = [each.to_record() for each in initial.members]
    for each in records:
        if initial.member_id == each.ID:
            each.name = name
    return peer_pb2.MembersResponse(
        cluster_id=cluster_id or initial.cluster_id,
        members=[] if removed else records,
        removed=[initial.member_id] if removed else [],
        committed=9,
        began_empty=True,
    )


async def test_peers_that_have_just_started_do_not_prevent_bootstrap(tmp_path: Path, b: FakePeer) -> None:
    """They know this member only from their settings."""
    settings = config(tmp_path, f"a={OWN},b={b.url}")
    b.response = known(settings)
    assert await find(settings, b) == static_initial_cluster(settings)


async def test_member_that_lost_its_data_cannot_bootstrap_again(tmp_path: Path, b: FakePeer, c: FakePeer) -> None:
    """F-71, RF-72. One peer knows its name, so it has run before."""
    settings = config(tmp_path, f"a={OWN},b={b.url},c={c.url}")
    b.response, c.response = known(settings), known(settings, name="a")
    rejected = await rejection(settings, b, c)
    own = static_initial_cluster(settings).member_id
    assert rejected.text == f"member {own:x} has already been bootstrapped, but {settings.data_dir} has no data for it"
    assert "correct --data-dir" in rejected.hint
    assert f"raftkv member remove {own:x}; raftkv member add a --peer-urls={OWN}" in rejected.hint
    assert "without --replace-lost-member=false" in rejected.hint


async def test_removed_member_cannot_bootstrap_again(tmp_path: Path, b: FakePeer) -> None:
    """CL-06."""
    settings = config(tmp_path, f"a={OWN},b={b.url}")
    b.response = known(settings, removed=True)
    assert "it was removed, or never added" in await why_it_waits(settings, b)
    b.response.members.append(member(7, OWN))
    assert (await find(settings, b)).member_id == 7, "a new member was added in its place"


def stale() -> peer_pb2.MembersResponse:
    """The response of a member of an earlier cluster at the same addresses."""
    return peer_pb2.MembersResponse(cluster_id=0xABC, members=[member(7, OWN)])


async def test_stale_minority_does_not_prevent_bootstrap(tmp_path: Path, b: FakePeer, c: FakePeer) -> None:
    settings = config(tmp_path, f"a={OWN},b={b.url},c={c.url}")
    b.response, c.response = stale(), known(settings)
    assert await find(settings, b, c) == static_initial_cluster(settings)


async def test_bootstrap_waits_beside_a_stale_majority(tmp_path: Path, b: FakePeer, c: FakePeer, caplog) -> None:
    """CL-05."""
    settings = config(tmp_path, f"a={OWN},b={b.url},c={c.url}")
    b.response, c.response = stale(), stale()
    assert "b belongs to a cluster with another --initial-cluster-token" in await why_it_waits(settings, b, c)
    [error] = [each for each in caplog.records if each.levelname == "ERROR"]
    assert error.message == "request sent was ignored due to cluster ID mismatch"
    assert error.kv["cluster_ids"] == {"b": "abc", "c": "abc"}


async def test_restored_peer_is_joined_and_not_outvoted(tmp_path: Path, b: FakePeer, c: FakePeer) -> None:
    settings = config(tmp_path, f"a={OWN},b={b.url},c={c.url}")
    b.response = known(settings)
    b.response.began_empty = False
    c.close()
    assert (await find(settings, b)).joins


async def test_peer_that_is_repairing_its_data_is_waited_for(tmp_path: Path, b: FakePeer) -> None:
    b.response = Code.UNIMPLEMENTED
    assert "b is repairing its data" in await why_it_waits(config(tmp_path, f"a={OWN},b={b.url}"), b)


@pytest.mark.parametrize("cluster_id", [0, 0xABC], ids=["same settings", "edited --initial-cluster"])
async def test_stale_peer_does_not_hide_lost_data(tmp_path: Path, b: FakePeer, c: FakePeer, cluster_id: int) -> None:
    settings = config(tmp_path, f"a={OWN},b={b.url},c={c.url}")
    b.response, c.response = stale(), known(settings, name="a", cluster_id=cluster_id)
    assert "has already been bootstrapped" in (await rejection(settings, b, c)).text


# --- joining ----------------------------------------------------------------------------------------------------------


async def test_joining_member_takes_ids_and_members_from_cluster(tmp_path: Path, b: FakePeer) -> None:
    """F-72, CL-06."""
    b.response = peer_pb2.MembersResponse(
        cluster_id=0xC1,
        members=[
            member(9, OWN),
            member(5, b.url, name="their b", data_id=55),
            member(7, "http://127.0.0.1:7", learner=True),
        ],
        removed=[4, 3],
        committed=20,
    )
    members = f"x=http://127.0.0.1:7,b={b.url},a={OWN}"
    initial = await find(config(tmp_path, members, state="existing"), b)
    assert initial == InitialCluster(
        9,
        0xC1,
        (
            Member(5, (b.url,), "their b", data_id=55),
            Member(7, ("http://127.0.0.1:7",), is_learner=True),
            Member(9, (OWN,)),
        ),
        (3, 4),
        joins=True,
    )


async def test_most_up_to_date_peer_is_trusted(tmp_path: Path, b: FakePeer, c: FakePeer) -> None:
    """A lagging one does not know yet that this member was added."""
    b.response = peer_pb2.MembersResponse(cluster_id=1, members=[member(5, b.url), member(6, c.url)], committed=10)
    c.response = peer_pb2.MembersResponse(
        cluster_id=1, members=[member(5, b.url), member(6, c.url), member(9, OWN)], committed=11
    )
    initial = await find(config(tmp_path, f"a={OWN},b={b.url},c={c.url}", state="existing"), b, c)
    assert initial.member_id == 9


async def test_join_retries_while_peers_are_unavailable(tmp_path: Path, b: FakePeer) -> None:
    settings = config(tmp_path, f"a={OWN},b={b.url}", state="existing")
    response = peer_pb2.MembersResponse(cluster_id=1, members=[member(5, b.url), member(9, OWN)], committed=3)
    b.response = Code.UNAVAILABLE
    finding = asyncio.ensure_future(find(settings, b))
    await until(lambda: b.requests >= 2)
    b.response = response
    assert (await finding).member_id == 9


async def test_join_retries_while_peers_without_a_leader_do_not_know_new_member(tmp_path: Path, b: FakePeer) -> None:
    settings = config(tmp_path, f"a={OWN},b={b.url}", state="existing")
    b.response = peer_pb2.MembersResponse(cluster_id=1, members=[member(5, b.url)], committed=3)
    response = peer_pb2.MembersResponse(cluster_id=1, members=[member(5, b.url), member(9, OWN)], committed=4, leader=5)
    finding = asyncio.ensure_future(find(settings, b))
    await until(lambda: b.requests >= 2)
    b.response = response
    assert (await finding).member_id == 9


async def test_second_url_is_tried_if_first_is_unreachable(tmp_path: Path, b: FakePeer) -> None:
    with socket.create_server(("127.0.0.1", 0)) as sock:
        silent = f"http://127.0.0.1:{sock.getsockname()[1]}"
    b.response = peer_pb2.MembersResponse(cluster_id=1, members=[member(5, silent, b.url), member(9, OWN)], committed=3)
    initial = await find(config(tmp_path, f"b={silent},a={OWN},b={b.url}", state="existing"), b)
    assert initial.member_id == 9


@pytest.mark.parametrize(
    ("response", "reason"), [(Code.UNAVAILABLE, "b does not respond (not now)"), (b"\xff", "is not a raftkv member")]
)
async def test_join_waits_for_a_member(tmp_path: Path, b: FakePeer, response, reason: str) -> None:
    """F-72."""
    b.response = response
    assert reason in await why_it_waits(config(tmp_path, f"a={OWN},b={b.url}", state="existing"), b)


async def test_join_without_other_members_waits_for_their_calls(tmp_path: Path) -> None:
    assert "list them in --initial-cluster" in await why_it_waits(config(tmp_path, f"a={OWN}", state="existing"))


@pytest.mark.parametrize("others", [[], [member(9, "http://127.0.0.1:2")]], ids=["not added", "at another URL"])
async def test_member_must_have_been_added(tmp_path: Path, b: FakePeer, others: list[Any]) -> None:
    """F-72."""
    members = [member(5, b.url, name="their b"), *others]
    b.response = peer_pb2.MembersResponse(cluster_id=1, members=members, committed=3, leader=5)
    rejected = await rejection(config(tmp_path, f"a={OWN},b={b.url}", state="existing"), b)
    assert "it was removed, or never added" in rejected.text
    assert "raftkv member add" in rejected.hint


async def test_member_cannot_rejoin_with_empty_data_directory(tmp_path: Path, b: FakePeer) -> None:
    """RF-72."""
    b.response = peer_pb2.MembersResponse(
        cluster_id=1, members=[member(5, b.url, name="b", data_id=1), member(9, OWN, name="a", data_id=77)], committed=3
    )
    rejected = await rejection(config(tmp_path, f"a={OWN},b={b.url}", state="existing"), b)
    assert rejected.text.startswith("member 9 has already been bootstrapped")
    assert f"raftkv member remove 9; raftkv member add a --peer-urls={OWN}" in rejected.hint


async def test_host_name_matches_its_address(tmp_path: Path, b: FakePeer) -> None:
    """F-72."""
    b.response = peer_pb2.MembersResponse(
        cluster_id=1, members=[member(5, b.url), member(9, OWN)], committed=3, leader=5
    )
    by_name = b.url.replace("127.0.0.1", "localhost")
    assert (await find(config(tmp_path, f"a={OWN},b={by_name}", state="existing"), b)).member_id == 9


async def test_cluster_at_a_stale_address_is_not_joined(tmp_path, b, monkeypatch) -> None:
    """Another cluster may have got that address, and this member cannot tell its id from the right one."""
    url = b.url.replace("127.0.0.1", "localhost")
    b.response = peer_pb2.MembersResponse(cluster_id=1, members=[member(5, url), member(9, OWN)], committed=3, leader=5)
    settings = config(tmp_path, f"a={OWN},b={url}", state="existing")
    assert (await find(settings, b)).member_id == 9

    def name_server_is_down(*_: Any, **__: Any) -> Any:
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    monkeypatch.setattr(socket, "getaddrinfo", name_server_is_down)
    assert (await module.fetch_members(url)).cluster_id == 1, "the address is still known"
    assert "name resolution" in await why_it_waits(settings, b)


# --- before --force-new-cluster ---------------------------------------------------------------------------------------


async def force(settings: Config, *peers: FakePeer) -> None:
    for each in peers:
        await each.open()
    await reject_if_peers_running(settings, None)


def with_data(directory: Path, members: str) -> Config:
    settings = config(directory, members, "--force-new-cluster", "--unsafe-no-fsync")
    close(boot(replace(settings, force_new_cluster=False)))
    return settings


async def test_force_reports_disk_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    settings = with_data(tmp_path, f"a={OWN}")

    def fail(_log: Wal) -> None:
        raise WalIoError("Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(Wal, "_seal", fail)
        with pytest.raises(StartError, match=r"the data in .* cannot be written: Input/output error"):
            await force(settings)
    await force(settings)


async def test_force_is_rejected_while_peers_are_running(tmp_path: Path, b: FakePeer, c: FakePeer) -> None:
    """They would stop, and their newer writes would be lost."""
    settings = with_data(tmp_path, f"a={OWN},b={b.url},c={c.url}")
    b.response = peer_pb2.MembersResponse(cluster_id=static_initial_cluster(settings).cluster_id)
    c.response = peer_pb2.MembersResponse(cluster_id=1)
    with pytest.raises(StartError, match="would remove members that are still running") as rejected:
        await force(settings, b, c)
    assert b.url in rejected.value.text
    assert c.url not in rejected.value.text
    booted = boot(replace(settings, force_new_cluster=False))
    assert len(booted.members) == 3
    close(booted)


async def test_force_is_rejected_if_peer_certificate_fails(
    tmp_path: Path, b: FakePeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This machine's clock may be wrong after a power failure."""

    async def fetch(url: str, **_: Any) -> Any:
        raise RpcError(Code.UNAVAILABLE, f"connecting to {url}: TLS: it has expired", Cause.CERTIFICATE)

    monkeypatch.setattr(peer_check, "fetch_members", fetch)
    with pytest.raises(StartError, match="it has expired"):
        await force(with_data(tmp_path, f"a={OWN},b={b.url}"))


async def test_force_ignores_a_foreign_certificate_at_a_stale_address(tmp_path, b, monkeypatch) -> None:
    async def fetch(_url: str, *, allow_stale: bool, **_: Any) -> Any:
        raise RpcError(Code.UNAVAILABLE, "", Cause.CERTIFICATE if allow_stale else Cause.OTHER)

    monkeypatch.setattr(peer_check, "fetch_members", fetch)
    await force(with_data(tmp_path, f"a={OWN},b={b.url}"))


async def test_force_is_rejected_if_a_peer_runs_at_a_stale_address(tmp_path, b, monkeypatch) -> None:
    """The name server may be down for the same reason that the cluster seems to be."""
    settings = with_data(tmp_path, f"a={OWN},b={b.url}")

    async def fetch(_url: str, *, allow_stale: bool, **_: Any) -> Any:
        if not allow_stale:
            raise RpcError(Code.UNAVAILABLE, "name lookup failed")
        return peer_pb2.MembersResponse(cluster_id=static_initial_cluster(settings).cluster_id)

    monkeypatch.setattr(peer_check, "fetch_members", fetch)
    with pytest.raises(StartError, match="still running"):
        await force(settings)


async def test_force_is_allowed_if_peers_are_down(tmp_path: Path, b: FakePeer) -> None:
    settings = with_data(tmp_path, f"a={OWN},b={b.url}")
    b.close()
    await force(settings)


async def test_force_is_allowed_if_peer_url_is_invalid(tmp_path: Path) -> None:
    settings = with_data(tmp_path, f"a={OWN}")
    booted = boot(replace(settings, force_new_cluster=False))
    booted.members.add(booted.backend.begin_write(), Member(99, ("http://user@127.0.0.1:2",)))
    close(booted)
    await force(settings)


async def test_force_is_rejected_without_data(tmp_path: Path) -> None:
    """--data-dir may be mistyped. As in etcd, a new single-node cluster may start with the flag."""
    with pytest.raises(StartError, match="has none"):
        await force(config(tmp_path, f"a={OWN},b=http://127.0.0.1:2", "--force-new-cluster"))
    with pytest.raises(StartError, match="has none"):
        await force(load([f"--data-dir={tmp_path / 'a'}", "--discovery-srv=localhost", "--force-new-cluster"], {}))
    await force(config(tmp_path, f"a={OWN}", "--force-new-cluster"))


@pytest.mark.parametrize("allow_stale", [False, True])
async def test_a_slow_name_server_does_not_make_a_member_look_absent(
    monkeypatch: pytest.MonkeyPatch, allow_stale: bool
) -> None:
    """The clock jumps during the lookup, so that no real timeout decides."""
    peer, loop, look_up = FakePeer(), asyncio.get_running_loop(), socket.getaddrinfo
    peer.response = peer_pb2.MembersResponse(cluster_id=7)
    await peer.open()

    def slowly(_host: str, *rest: Any, **options: Any) -> Any:
        monkeypatch.setattr(loop, "time", lambda: time.monotonic() + 20)
        asyncio.run_coroutine_threadsafe(asyncio.sleep(0.01), loop).result()  # until the timers that are due have run
        return look_up("127.0.0.1", *rest, **options)

    monkeypatch.setattr(socket, "getaddrinfo", slowly)
    with closing(peer):
        url = peer.url.replace("127.0.0.1", "members.test")
        assert (await module.fetch_members(url, 15, allow_stale=allow_stale)).cluster_id == 7

"""Settings that change how a single-node cluster starts."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from raftkv.api.errors import status_of
from raftkv.config.loader import load
from raftkv.pb import rpc_pb2
from raftkv.raft.codec.records import encode_conf_state
from raftkv.raft.types import ConfState
from raftkv.server.bootstrap.data_dir import boot
from raftkv.server.node import Node
from raftkv.state.apply.batch import Kind
from raftkv.state.membership.members import Member
from raftkv.storage.backend.schema import Meta
from tests.support.patience import PATIENCE_S


@asynccontextmanager
async def node(directory: Path, *argv: str) -> AsyncIterator[Node]:
    config = load([f"--data-dir={directory}", *argv], {})
    member = Node(asyncio.get_running_loop(), config, boot(config), status_of)
    try:
        yield member
    finally:
        await member.stop()


async def ticks_to_lead(directory: Path, *argv: str) -> int:
    ticks: list[float] = []
    async with node(directory, *argv) as member:
        member.on_tick(ticks.append)
        await member.start()
        assert member.leader_id == member.member_id
        return len(ticks)


async def put(member: Node) -> int:
    """Returns the revision."""
    result: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    member.propose(Kind.PUT, rpc_pb2.PutRequest(key=b"k").SerializeToString(), asyncio.Future.set_result, result)
    return int((await asyncio.wait_for(result, PATIENCE_S)).revision)


async def test_sole_voter_leads_immediately(tmp_path: Path) -> None:
    """RF-09: with a tick of 10 s, an election timeout would take a minute."""
    assert await ticks_to_lead(tmp_path, "--heartbeat-interval=10000", "--election-timeout=50000") == 0


async def test_without_tick_advance_it_waits_for_the_election_timeout(tmp_path: Path) -> None:
    flags = ("--heartbeat-interval=5", "--election-timeout=50", "--initial-election-tick-advance=false")
    assert await ticks_to_lead(tmp_path, *flags) >= 10


async def test_force_new_cluster_drops_the_other_members(tmp_path: Path) -> None:
    """F-73: the member keeps its id and data, leads alone, and accepts writes."""
    async with node(tmp_path) as member:
        await member.start()
        member_id = member.member_id
        assert await put(member) == 2
        txn = member.backend.begin_write()
        for number in (77, 78):
            member.members.add(txn, Member(number, (f"http://127.0.0.1:{number}",)))
        voters = ConfState(voters=tuple(each.id for each in member.members))
        member.backend.tables.meta.put(txn, Meta.CONF_STATE, encode_conf_state(voters))
        member.backend.commit()

    async with node(tmp_path, "--force-new-cluster") as member:
        await asyncio.wait_for(member.start(), PATIENCE_S)
        assert [each.id for each in member.members] == [member.leader_id] == [member_id]
        assert member.members.removed == [77, 78]
        assert await put(member) == member.store.compacted_revision + 1 > 1_000_000, "the others may have had more"

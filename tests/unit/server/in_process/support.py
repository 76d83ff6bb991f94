"""Real members in one event loop, with real disks and loopback sockets.

All waits have a timeout, so nothing hangs. Elections take a fifth of a second: all members share a loop, so a delay
affects them equally, and no leader is lost to a busy machine.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final
from unittest.mock import AsyncMock

from raftkv.api.errors import status_of
from raftkv.api.registry_counts import new_registry_counts
from raftkv.api.services import Services
from raftkv.config.loader import load
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft.types import NOBODY
from raftkv.rpc.listener import Listener
from raftkv.rpc.service import MethodKind, build_routes
from raftkv.server.bootstrap.data_dir import boot
from raftkv.server.bootstrap.lost_member import LostMember
from raftkv.server.node import Node
from raftkv.state.apply.batch import Kind
from raftkv.state.membership.members import Member
from tests.support.async_waiting import until
from tests.support.fakes import FakeCall
from tests.support.patience import PATIENCE_S
from tests.unit.server.peers_support import PEER_SERVER_LIMITS, bound_socket, no_inspection

SETTINGS: Final = (
    "--heartbeat-interval=20",
    "--election-timeout=200",
    "--unsafe-no-fsync",
    "--strict-reconfig-check=false",
)
NO_TIMEOUT: Final = ("--election-timeout=50000", "--initial-election-tick-advance=false")
"""No election timer expires while a test waits."""


class InProcessMember:
    """One member: its address, its directory, and its node once started."""

    def __init__(self, name: str, directory: Path) -> None:
        self.name = name
        self.directory = directory
        sock = bound_socket()
        self._sock: socket.socket | None = sock
        """Bound from the start, so that no other process gets the port."""
        self.port: int = sock.getsockname()[1]
        self.settings: tuple[str, ...] = ()
        self.node: Node = None  # until it is started
        self._listener: Listener | None = None

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    @property
    def id(self) -> int:
        return self.node.member_id

    @property
    def is_running(self) -> bool:
        return self._listener is not None and not self.node.stopped.done()

    async def start(self, *flags: str) -> asyncio.Task[None]:
        """Open its data and peer URL. The returned task completes when it has joined, or raises the reason why it
        stopped."""
        loop = asyncio.get_running_loop()
        named = (f"--name={self.name}", f"--data-dir={self.directory}", f"--initial-advertise-peer-urls={self.url}")
        config = load([*named, f"--listen-peer-urls={self.url}", *SETTINGS, *self.settings, *flags], {})
        initial = None
        if config.initial_cluster_state == "existing":
            initial = await LostMember(config, None, AsyncMock()).find_cluster()
        self.node = Node(loop, config, boot(config, initial), status_of)
        sock, self._sock = self._sock or bound_socket(self.port), None
        routes = build_routes((self.node.peer_service.service(no_inspection),))
        self._listener = Listener(loop, routes, None, PEER_SERVER_LIMITS)
        await self._listener.start(sock)
        return loop.create_task(self.node.start())

    async def stop(self, *, kill: bool = False) -> None:
        """`kill`: without notifying its peers. Otherwise it transfers leadership first."""
        if self._listener is None:
            if self._sock is not None:
                self._sock.close()
            return
        listener, self._listener = self._listener, None
        if kill:
            listener.close()
            self.node.peer_manager.links.close()
        else:
            await self.node.transfer_leadership()
            await listener.drain()
        await self.node.stop()

    def partition(self) -> None:
        """Silently drop all Raft messages to and from it."""
        node: Any = self.node
        node.peer_manager.links.send = node.inbox.on_peer_message = lambda _lost: None

    def reconnect(self) -> None:
        node: Any = self.node
        del node.peer_manager.links.send, node.inbox.on_peer_message

    def stall_apply(self) -> None:
        """Committed entries wait from now on, as they do for disk space. Requests are still proposed."""
        node: Any = self.node
        node.apply_queue.apply_next = lambda: False

    def resume_apply(self) -> None:
        node: Any = self.node
        del node.apply_queue.apply_next
        node.raft.wake()

    # --- client operations --------------------------------------------------------------------------------------------

    async def apply(self, kind: Kind, request: Any) -> Any:
        """(revision, body). Raises the rejection."""
        return await self.call(lambda done: self.node.propose(kind, request.SerializeToString(), done, None))

    async def put(self, key: bytes, value: bytes = b"v") -> int:
        revision: int = (await self.apply(Kind.PUT, rpc_pb2.PutRequest(key=key, value=value)))[0]
        return revision

    async def get(self, key: bytes) -> bytes | None:
        """A linearizable read."""
        await self.call(lambda done: self.node.linearizable(done, None))
        return self.read_local(key)

    def read_local(self, key: bytes) -> bytes | None:
        state = self.node.store.get(self.node.backend.read(), key)
        return None if state is None else state.value

    async def call(self, start: Callable[[Callable[[Any, Any], None]], None]) -> Any:
        """Call `start(done)`, and return the result that `done` gets. Raises it if it is an error."""
        result: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

        def finish(_context: Any, value: Any) -> None:
            if not result.done():  # else the test has failed, and its members are stopping
                result.set_result(value)

        start(finish)
        value = await asyncio.wait_for(result, PATIENCE_S)
        if isinstance(value, Exception):
            raise value
        return value


class FullDisk:
    """Limits the blocks that a member's store can reserve, until `end`."""

    def __init__(self, member: InProcessMember, left_bytes: int = 0) -> None:
        self._reservation = member.node.backend._space._reservation
        self._was = self._reservation.reserved_bytes, self._reservation._limit_bytes
        self._reservation.reserved_bytes = self._reservation._limit_bytes = member.node.backend.size_bytes + left_bytes

    def end(self) -> None:
        self._reservation.reserved_bytes, self._reservation._limit_bytes = self._was


class Api:
    """Calls the gRPC methods of a member."""

    def __init__(self, member: InProcessMember) -> None:
        self.services = Services(member.node, new_registry_counts(), lambda _families: "")
        self._routes = self.services.routes()

    def call(self, name: str, request: Any = None) -> FakeCall:
        method: Any = self._routes[f"/{name}".encode()]
        call, message = FakeCall(), b"" if request is None else request.SerializeToString()
        if method.kind is MethodKind.UNARY:
            method.handler(call, message)
            return call
        receiver = method.handler(call)
        call.on_closed = receiver.on_closed
        if request is not None:
            receiver.on_message(message)
        return call


class InProcessCluster:
    """A cluster of `size` members, not yet started."""

    def __init__(self, directory: Path, *flags: str, size: int = 3) -> None:
        self.directory = directory
        self.flags = flags
        self.members: list[InProcessMember] = []
        for _ in range(size):
            self._new_member()
        self._use_initial_cluster(self.members, "new")

    def _new_member(self) -> InProcessMember:
        name = "abcdefgh"[len(self.members)]
        self.members.append(InProcessMember(name, self.directory / name))
        return self.members[-1]

    def _use_initial_cluster(self, members: list[InProcessMember], state: str) -> None:
        listed = ",".join(f"{each.name}={each.url}" for each in self.members)
        for each in members:
            each.settings = (*self.flags, f"--initial-cluster={listed}", f"--initial-cluster-state={state}")

    async def start(self) -> InProcessCluster:
        joining = [await each.start() for each in self.members]
        await asyncio.wait_for(asyncio.gather(*joining), PATIENCE_S)
        return self

    async def start_with_priorities(self, *priorities: int) -> None:
        """Start all members and elect the first one, without waiting for an election timeout."""
        members = self.members
        joining = [await each.start(f"--leader-priority={n}") for each, n in zip(members, priorities, strict=True)]
        await until(lambda: all(peer.up for each in members for peer in each.node.peer_manager.links), "links are up")
        members[0].node.rawnode.campaign()
        await asyncio.wait_for(asyncio.gather(*joining), PATIENCE_S)

    async def restart(self, member: InProcessMember, *flags: str) -> InProcessMember:
        await asyncio.wait_for(await member.start(*flags), PATIENCE_S)
        return member

    async def stop(self) -> None:
        for each in self.members:
            await each.stop(kill=True)

    @property
    def running(self) -> list[InProcessMember]:
        return [each for each in self.members if each.is_running]

    def leader_now(self) -> InProcessMember | None:
        """The leader that all running members agree on, once it has applied the entries of earlier terms."""
        leader_ids = {each.node.leader_id for each in self.running}
        if len(leader_ids) != 1 or NOBODY in leader_ids:
            return None
        leader = next((each for each in self.running if each.id in leader_ids), None)
        return leader if leader is not None and leader.node.is_leader else None

    async def leader(self) -> InProcessMember:
        return await until(self.leader_now, "a leader that all agree on")

    async def followers(self) -> list[InProcessMember]:
        leader = await self.leader()
        return [each for each in self.running if each is not leader]

    async def converged(self) -> int:
        """The applied index of all running members, once it is the same and their state hashes are equal."""

        def agreed() -> int:
            states = {(each.node.applier.index, each.node.applier.state_hash) for each in self.running}
            return states.pop()[0] if len(states) == 1 else 0

        return await until(agreed, "all members have the same state")

    async def stop_reason(self, member: InProcessMember) -> Exception:
        """Wait until the member stops by itself, and return the reason."""
        await asyncio.wait_for(asyncio.shield(member.node.stopped), PATIENCE_S)
        reason = member.node.stopped.result()
        assert reason is not None
        return reason

    # --- members

    async def add(self, *, is_learner: bool = False, via: InProcessMember | None = None) -> InProcessMember:
        """Add a member to the cluster without starting it."""
        via, member = via or await self.leader(), self._new_member()
        await via.call(lambda done: via.node.reconfiguration.add([member.url], is_learner, done, None))
        self._use_initial_cluster([member], "existing")
        return member

    async def remove(self, member: InProcessMember, via: InProcessMember | None = None) -> None:
        via_member, member_id = via or await self.leader(), member.id
        await via_member.call(lambda done: via_member.node.reconfiguration.remove(member_id, done, None))

    async def promote(self, member_id: int, via: InProcessMember, timeout_s: float = PATIENCE_S) -> None:
        body = rpc_pb2.MemberPromoteRequest(ID=member_id).SerializeToString()
        calls, method = via.node.leader_calls, peer_pb2.ForwardRequest.PROMOTE
        until_s = via.node.now() + timeout_s
        await via.call(lambda done: calls.call(method, body, done, None, until_s))

    def member_list(self, member: InProcessMember) -> list[Member]:
        return list(member.node.members)


MakeCluster = Callable[..., InProcessCluster]

"""A cluster for tests, whose members can be killed, paused and partitioned."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import permutations
from typing import Final, Self

from raftkv.client import EtcdError, Refused
from raftkv.client._starting import not_waiting_for_start
from raftkv.proxy.faults import delay_seconds
from raftkv.system.launcher.command import initial_cluster
from raftkv.system.launcher.process import START_TIMEOUT_S
from raftkv.testing._block import Block
from raftkv.testing._leftovers import clear_store, needs_new_store
from raftkv.testing._link import Link
from raftkv.testing._member import Member, MemberFailed, MemberLike, peer_url, resolve
from raftkv.testing._proxy import Route
from raftkv.testing._sandbox import Sandbox, TlsChoice

_STATUS_TIMEOUT_S: Final = 1.0
_POLL_S: Final = 0.05
_RECOVERY_TIMEOUT_S: Final = 20.0
"""How long `reset` waits for a leader. There will be none if a test has added too many members."""

Side = MemberLike | Iterable[MemberLike]
"""One side of a partition: a member, several, or their names in one string, such as "m1,m2"."""


class Cluster(Block):
    """Members m1, m2, m3 ... on free ports of 127.0.0.1, with empty stores.

    >>> with Cluster(3) as cluster, cluster.client() as client:
    ...     client.put("greeting", "hello")
    ...     cluster.kill(cluster.leader)
    ...     client.get("greeting")

    A `with` or `async with` block starts it, and deletes it with its data on exit. Without a block, call `start` and
    `close`. `tls`, `auth` and `flags` are as for `Server`.
    """

    def __init__(self, size: int = 3, *, tls: TlsChoice = False, auth: bool = False, flags: Sequence[str] = ()) -> None:
        if size < 1:
            raise ValueError(f"a cluster needs at least one member, not {size}")
        self._sandbox = Sandbox(tls, auth)
        self._last_leader: Member | None = None
        """The latest member that `leader` has found."""
        self._paused_leaders: set[Member] = set()
        """The members that were `_last_leader` when `pause` was last called for them."""
        names = [f"m{number}" for number in range(1, size + 1)]
        initial = initial_cluster({name: peer_url(name) for name in names})
        self.members: Final = tuple(
            Member(self._sandbox, name, initial, flags, lambda name=name: self._finds_leader(name))  # type: ignore[misc]
            for name in names
        )
        self._routes: Final = {
            (source, target): Route(f"{source}/{target}.sock", f"{target}/{target}.sock")
            for source, target in permutations(names, 2)
        }
        """By the dialing and the listening member. The two routes of a pair always have the same faults."""
        self._endpoints = [member.endpoint for member in self.members]
        super().__init__(self.members)
        self._proxy.add(self._routes.values())

    def __getitem__(self, name: str) -> Member:
        for member in self.members:
            if member.name == name:
                return member
        raise KeyError(f"there is no member {name!r}; there are {', '.join(each.name for each in self.members)}")

    def __iter__(self) -> Iterator[Member]:
        return iter(self.members)

    def __len__(self) -> int:
        return len(self.members)

    # --- clients

    @property
    def endpoints(self) -> list[str]:
        return list(self._endpoints)

    def link(self) -> Link:
        """Create a path to the members for one program, which a test can cut or delay."""
        return Link(self._sandbox, self._proxy, self.members, self._resolve)

    # --- lifecycle

    def start(self) -> Self:
        """Start all stopped members, and wait until they serve. Raises MemberFailed."""
        self._start(self.members)
        self._prepare_new_store()
        return self

    def reset(self) -> None:
        """Leave all members running and connected, with empty stores. Revisions may continue from where they were."""
        self._proxy.reset()
        self._paused_leaders.clear()
        with suppress(EtcdError, MemberFailed, TimeoutError):
            self.resume()
            self._start(self.members, _RECOVERY_TIMEOUT_S)
            self.start()  # enables authentication if that was the first start
            self.wait_for_leader(_RECOVERY_TIMEOUT_S)
            if self._clear_stores():
                return
        self._start_with_new_store()

    def _clear_stores(self) -> bool:
        """Deletes all keys, leases and quotas. Returns False if that is not enough."""
        # A member that was cut off may still have writes of the test to propose. Its own deletion comes after them.
        for member in self.members:
            with member.client() as client:
                clear_store(client)
        for member in self.members:
            with member.client() as client:
                client.get("any")  # a linearizable read waits until this member has applied the last deletion
        with self.client() as client:
            return not needs_new_store(client, self._sandbox.has_auth, self.members)

    def _start(self, members: Iterable[Member], timeout: float = START_TIMEOUT_S) -> None:
        """Spawns all before waiting, because none of them serves without a quorum."""
        stopped = [member for member in members if member.state == "stopped"]
        for member in stopped:
            member.spawn()
        for member in stopped:
            member.wait_serving(timeout)

    # --- failures

    def kill(self, *members: MemberLike) -> None:
        """Simulate crashes with SIGKILL. The members' data is kept. Defaults to all members that are not stopped."""
        for member in self._resolve(members) or self._alive():
            member.kill()

    def pause(self, *members: MemberLike) -> None:
        """Simulate hung machines with SIGSTOP. Connections stay open, but the members do not respond.

        Defaults to all members that are not stopped.
        """
        for member in self._resolve(members) or self._alive():
            if member.state == "paused":
                continue
            member.pause()
            if member is self._last_leader:
                self._paused_leaders.add(member)
            else:
                self._paused_leaders.discard(member)

    def resume(self, *members: MemberLike) -> None:
        """Undo `pause`. Defaults to all paused members. "leader" is the one that was paused, not its successor."""
        for member in resolve(members, self.members, self._paused_leader) or self._paused():
            member.resume()

    def restart(self, *members: MemberLike) -> None:
        """Stop the members if they are running, then start them with their data. Defaults to all members."""
        chosen = list(dict.fromkeys(self._resolve(members))) or self.members
        for member in chosen:
            member.stop()
        self._start(chosen)

    def _resolve(self, members: Iterable[MemberLike]) -> list[Member]:
        return resolve(members, self.members, self.wait_for_leader)

    def _alive(self) -> list[Member]:
        """The running and paused members. Raises MemberFailed if there are none."""
        alive = [member for member in self.members if member.state != "stopped"]
        if not alive:
            raise MemberFailed("no member is running, so the fault would have no effect; call start() first")
        return alive

    def _paused(self) -> list[Member]:
        return [member for member in self.members if member.state == "paused"]

    def _paused_leader(self) -> Member:
        """The member that was paused while it led. Raises ValueError unless there is exactly one."""
        leaders = self._paused_leaders.intersection(self._paused())
        if len(leaders) != 1:
            paused = ", ".join(member.name for member in self._paused()) or "none"
            raise ValueError(
                f'cannot tell which paused member is "leader" (paused: {paused}); name it, or call resume() for all'
            )
        return leaders.pop()

    # --- network faults. They add up until `heal`, and clients still reach every member.

    def isolate(self, *members: MemberLike) -> None:
        """Cut all links of each of these members."""
        self.split(*([member] for member in members))

    def split(self, *sides: Side) -> None:
        """Cut the links between the sides. The remaining members form one more side.

        >>> cluster.split(["m1", "m2"])    # m1 m2 | m3 m4 m5
        """
        routes = self._between(sides)
        if not routes:
            raise ValueError("all members are on the same side; those that are not named form the other one")
        self._proxy.change(routes, is_cut=True)

    def cut(self, one: MemberLike, other: MemberLike) -> None:
        """Cut the link between two members. Its traffic is held back, and delivered after `heal`."""
        self._proxy.change(self._links_of((one, other)), is_cut=True)

    def delay(self, time: float | str, *members: MemberLike) -> None:
        """Delay all links, those of one member, or the one between two members.

        `time` applies each way, and is in seconds or such as "50ms". 0 removes the delay.
        """
        delay_s = delay_seconds(time)
        if delay_s and not self._routes:
            raise ValueError("a single member has no links to peers; to delay a program, use link().delay()")
        self._proxy.change(self._links_of(members), delay_s=delay_s)

    def partition(self, *sides: Side) -> None:
        """Like `split`, but restore all other links between members, so it replaces the previous partition."""
        routes = self._between(sides)
        self._proxy.change(routes, is_cut=True)
        self._proxy.change(set(self._routes.values()) - routes, is_cut=False)

    def _between(self, sides: Iterable[Side]) -> set[Route]:
        side_of: dict[str, int] = {}
        for number, side in enumerate(sides):
            if isinstance(side, str):
                members = self._resolve(side.split(","))
            else:
                members = self._resolve(side if isinstance(side, Iterable) else [side])
            for member in members:
                if member.name in side_of:
                    raise ValueError(f"{member.name} cannot be on two sides")
                side_of[member.name] = number
        return {route for (one, other), route in self._routes.items() if side_of.get(one) != side_of.get(other)}

    def _links_of(self, members: Sequence[MemberLike]) -> list[Route]:
        """The routes of all links, of one member, or between two members."""
        ends = [member.name for member in self._resolve(members)]
        if len(ends) > 2 or len(set(ends)) < len(ends):
            raise ValueError(f"a link is between two different members, not {', '.join(ends)}")
        return [route for pair, route in self._routes.items() if set(ends) <= set(pair)]

    # --- the leader

    @property
    def leader(self) -> Member | None:
        """The current leader, or None while there is none, for example during an election.

        A leader that was killed or paused, or that cannot reach a quorum, does not count. Raises Refused if a
        test has enabled authentication or changed root's password.
        """
        leader, highest_term = None, -1
        for member in self.members:
            if member.state != "running" or not self._has_quorum(member.name):
                continue
            try:
                with not_waiting_for_start(member.client(timeout=_STATUS_TIMEOUT_S)) as client:
                    status = client.maintenance.status()
            except Refused:
                raise  # the member is healthy, but rejects our credentials
            except EtcdError:
                continue
            if status.leader == status.header.member_id and status.raft_term > highest_term:
                leader, highest_term = member, status.raft_term
        self._last_leader = leader or self._last_leader
        return leader

    def wait_for_leader(self, timeout: float = START_TIMEOUT_S) -> Member:
        """Wait until there is a leader, and return it. Raises TimeoutError, and Refused as `leader` does."""
        deadline = time.monotonic() + timeout
        while True:
            leader = self.leader
            if leader is not None:
                return leader
            if time.monotonic() > deadline:
                states = ", ".join(f"{each.name} {each.state}" for each in self.members)
                raise TimeoutError(f"no leader within {timeout:g} s ({states})\n{self.log_tail()}")
            time.sleep(_POLL_S)

    def _has_quorum(self, name: str) -> bool:
        """Whether this member can reach enough running members to elect a leader."""
        reached = [other for other in self._running_peers(name) if not self._routes[name, other].is_cut]
        return len(reached) + 1 > len(self.members) // 2

    def _finds_leader(self, name: str) -> bool:
        """Whether this member is sure to serve: it has a quorum, and a sound link to each member that could lead."""
        candidates = filter(self._has_quorum, self._running_peers(name))
        return self._has_quorum(name) and not any(self._routes[name, other].has_fault for other in candidates)

    def _running_peers(self, name: str) -> list[str]:
        return [each.name for each in self.members if each.name != name and each.state == "running"]

    def log_tail(self) -> str:
        """The last log lines of all members, for error messages."""
        return "\n\n".join(f"{member.name}: {member.log_tail()}" for member in self.members)

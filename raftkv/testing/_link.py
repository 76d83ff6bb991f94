"""A program's own path to the members, which a test can break while the members stay healthy."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final, Self

from raftkv.proxy.faults import LinkCounts, delay_seconds
from raftkv.system.launcher.ports import HOST
from raftkv.testing._member import Member, MemberLike
from raftkv.testing._proxy import Proxy, Route
from raftkv.testing._reachable import Reachable
from raftkv.testing._sandbox import Sandbox

Resolve = Callable[[Iterable[MemberLike]], list[Member]]


class Link(Reachable):
    """A path to the members for one program, from `Cluster.link` or `Server.link`.

    >>> link = cluster.link()
    >>> worker = Worker(link.endpoints)
    >>> link.cut()    # the worker reaches no member; other clients notice nothing
    >>> link.heal()

    Each fault applies to the given members, or to all. Faults add up until they are healed.
    """

    def __init__(self, sandbox: Sandbox, proxy: Proxy, members: Sequence[Member], resolve: Resolve) -> None:
        self._sandbox, self._proxy, self._resolve = sandbox, proxy, resolve
        self._routes: Final = dict(zip(members, proxy.add_program(each.port for each in members), strict=True))
        self._endpoints = [f"{HOST}:{route.listen}" for route in self._routes.values()]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    # --- clients

    @property
    def endpoints(self) -> list[str]:
        """One `127.0.0.1:port` for each member, in the order of the members."""
        return list(self._endpoints)

    @property
    def urls(self) -> list[str]:
        """The endpoints with `http://` or `https://`."""
        return [f"{self._sandbox.scheme}://{endpoint}" for endpoint in self.endpoints]

    # --- faults

    def cut(self, *members: MemberLike) -> None:
        """Hold back all traffic. It is delivered after `heal`, as with TCP after an outage."""
        self._proxy.change(self._routes_to(members), is_cut=True)

    def delay(self, time: float | str, *members: MemberLike) -> None:
        """Delay all traffic each way, by seconds or a time such as "50ms". 0 removes the delay."""
        delay_s = delay_seconds(time)
        self._proxy.change(self._routes_to(members), delay_s=delay_s)

    def drop_responses(self, *members: MemberLike) -> None:
        """Let writes apply without a response.

        A connection works until it has sent a call that can change keys. From then on it receives nothing, and `heal`
        closes it. So a program can still connect, log in and read before it writes, also with a read-only transaction.
        """
        self._proxy.change(self._routes_to(members), drops_responses=True)

    @property
    def counts(self) -> LinkCounts:
        """What the faults have hit so far. `heal` and `close` keep the counts, and the members' `reset` clears them.

        >>> assert link.counts.dropped_responses == 1
        """
        return self._proxy.counts(self._routes.values())

    def heal(self) -> None:
        """Remove all faults of this link."""
        self._proxy.heal(self._routes.values())

    def close(self) -> None:
        """Close the endpoints and their connections. Closing the server or the cluster does that too."""
        self._proxy.remove_programs(self._routes.values())

    def _routes_to(self, members: Sequence[MemberLike]) -> list[Route]:
        return [self._routes[member] for member in (self._resolve(members) or self._routes)]

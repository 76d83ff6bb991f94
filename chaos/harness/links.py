"""The links between members: one Toxiproxy proxy for each ordered pair, and the toxics that disturb them.

Proxy i-j has the connections that member i opens to member j. Data from i to j flows upstream on these, and downstream
on those that j has opened. etcd uses both, so a toxic on "data from i to j" is always placed on both proxies.

This module manages the Toxiproxy server. It identifies members only by number and port.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from toxiproxy import Proxy, Toxiproxy
from toxiproxy.exceptions import InvalidToxic, NotFound, ProxyExists

from chaos.errors import CannotRunError
from chaos.harness.hosts import KILL_WITH_PARENT, LOOPBACK, link_address, own_address
from chaos.harness.programs import environment
from raftkv.system.launcher.process import Process

START_TIMEOUT_S: Final = 10.0
STOP_TIMEOUT_S: Final = 5.0
STUCK_AFTER_S: Final = 5.0
"""Changing a toxic takes milliseconds. If it takes this long, Toxiproxy is stuck."""
# OSError includes the errors of the library `requests`, which the client uses.
_FAILURES: Final = (OSError, InvalidToxic, NotFound, ProxyExists, ValueError, KeyError)

Direction = tuple[int, int]
"""(from, to): data from the first member to the second."""


class Toxic(NamedTuple):
    """An effect on data, with the attributes of Toxiproxy. `toxicity`: the fraction of connections that it affects."""

    type: str
    attributes: Mapping[str, int]
    toxicity: float = 1.0


CUT: Final = Toxic("timeout", {"timeout": 0})
"""Drops data and keeps connections open. They are closed when the toxic is removed, because TCP cannot skip bytes."""


class Placed(NamedTuple):
    """The location of a toxic: a proxy, and one of its two streams."""

    proxy: str
    stream: str
    name: str


def proxy_name(dialer: int, listener: int) -> str:
    return f"m{dialer}-m{listener}"


def places(direction: Direction, label: str) -> tuple[Placed, Placed]:
    """The two streams that carry data in this direction."""
    sender, receiver = direction
    return (
        Placed(proxy_name(sender, receiver), "upstream", f"{label}-up"),
        Placed(proxy_name(receiver, sender), "downstream", f"{label}-down"),
    )


class Links:
    """`start`, then `put` and `lift` toxics by label, then `stop`. Every method may block for a few milliseconds.

    Toxiproxy's own API sometimes hangs when toxics change under load (Shopify/toxiproxy issue 558). It gives up after
    25 s, but that proxy stays stuck. So a server that fails a change is replaced by a new one with the same toxics.
    That breaks all connections between members.
    """

    def __init__(
        self,
        program: Path,
        log_path: Path,
        api_port: int,
        seed: int,
        log: Callable[[str], None] = lambda _text: None,
    ) -> None:
        self._program = program
        self._api_port = api_port
        self._seed = seed
        self._log = log
        self._peer_ports: Mapping[int, int] = {}
        self._process = Process("Toxiproxy", log_path, error=CannotRunError)
        self._server = Toxiproxy()
        self._proxies: dict[str, Proxy] = {}
        self._placed: dict[str, dict[Placed, Toxic]] = {}
        """Label -> its toxics."""

    def start(self, peer_ports: Mapping[int, int]) -> None:
        """Starts the server with a proxy for every ordered pair of members. Raises CannotRunError."""
        _bypass_http_proxies()
        self._peer_ports = peer_ports
        flags = ("-host", LOOPBACK, "-port", str(self._api_port), "-seed", str(self._seed))
        self._process.spawn([*KILL_WITH_PARENT, str(self._program), *flags], environment() | {"LOG_LEVEL": "warn"})
        self._server.update_api_consumer(LOOPBACK, self._api_port)
        self._process.wait_ready(self._server.running, START_TIMEOUT_S)
        for dialer in peer_ports:
            for listener, port in peer_ports.items():
                if dialer != listener:
                    self._make_proxy(dialer, listener, port)

    def _make_proxy(self, dialer: int, listener: int, port: int) -> None:
        name = proxy_name(dialer, listener)
        listen = f"{link_address(dialer, listener)}:{port}"
        try:
            upstream = f"{own_address(listener)}:{port}"
            self._proxies[name] = self._server.create(upstream=upstream, name=name, listen=listen)
        except _FAILURES as error:
            raise CannotRunError(f"Toxiproxy cannot listen on {listen} for the link {name}: {error}") from error

    def put(self, label: str, toxic: Toxic, directions: Iterable[Direction]) -> None:
        """Places a toxic on the data in these directions, under a new label. Raises CannotRunError.

        Not atomic: the first link is affected a few milliseconds before the last.
        """
        assert label not in self._placed, f"label {label} is in use"
        placed = self._placed[label] = {place: toxic for direction in directions for place in places(direction, label)}
        try:
            for place in placed:
                self._add(place, toxic)
        except _FAILURES as error:
            self._restart(error)

    def _add(self, place: Placed, toxic: Toxic) -> None:
        proxy = self._proxies[place.proxy]
        proxy.add_toxic(
            type=toxic.type,
            stream=place.stream,
            name=place.name,
            toxicity=toxic.toxicity,
            attributes=dict(toxic.attributes),
        )
        # The client library ignores most errors, so check that the toxic exists.
        if proxy.get_toxic(place.name) is None:
            raise ValueError("it did not accept the toxic")

    def lift(self, label: str) -> None:
        """Removes all toxics with this label, if there are any. Raises CannotRunError."""
        try:
            for place in self._placed.pop(label, {}):
                started_s = time.monotonic()
                self._proxies[place.proxy].destroy_toxic(place.name)  # it does not report failures
                if time.monotonic() - started_s > STUCK_AFTER_S:
                    raise TimeoutError(f"it took {time.monotonic() - started_s:.0f} s to remove a toxic")
        except _FAILURES as error:
            self._restart(error)

    def refuse(self, listener: int, *, refuses: bool = True) -> None:
        """Closes or reopens the ports of the proxies to this member. An open one accepts connections even for a dead
        member, whose own host would refuse them. Raises CannotRunError."""
        try:
            for proxy in [self._proxies[proxy_name(each, listener)] for each in self._peer_ports if each != listener]:
                if proxy.enabled == refuses:
                    (proxy.disable if refuses else proxy.enable)()
        except _FAILURES as error:
            self._restart(error)

    def heal(self) -> None:
        """Removes all toxics, checks that none is left, and reopens all ports. Raises CannotRunError."""
        for listener in self._peer_ports:
            self.refuse(listener, refuses=False)
        for label in list(self._placed):
            self.lift(label)
        try:
            left = [toxic for proxy in self._proxies.values() for toxic in proxy.toxics()]
        except _FAILURES as error:
            self._restart(error)
            return
        if left:
            raise CannotRunError(f"Toxiproxy still has toxics after healing: {', '.join(left)}")

    def _restart(self, why: Exception) -> None:
        """Starts a new server with the current toxics."""
        self._log(f"Toxiproxy failed ({why}); restarting it, which breaks all connections between members")
        self.stop()
        self.start(self._peer_ports)
        for toxics in self._placed.values():
            for place, toxic in toxics.items():
                try:
                    self._add(place, toxic)
                except _FAILURES as error:
                    raise CannotRunError(f"Toxiproxy rejected {toxic} on {place}: {error}") from error

    def stop(self) -> None:
        self._process.stop(STOP_TIMEOUT_S)


def _bypass_http_proxies() -> None:
    """Excludes the loopback address from HTTP proxies in the environment, which the client library would use."""
    for name in ("no_proxy", "NO_PROXY"):
        excluded = os.environ.get(name, "")
        if LOOPBACK not in excluded.split(","):
            os.environ[name] = f"{excluded},{LOOPBACK}" if excluded else LOOPBACK

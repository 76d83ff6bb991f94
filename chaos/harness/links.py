"""The links between members: one Toxiproxy proxy for each ordered pair, and the toxics that disturb them.

`Links` places toxics on any Toxiproxy. `LocalToxiproxy` is the server of a run that starts its own members.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Mapping
from functools import cached_property
from itertools import permutations
from pathlib import Path
from typing import Final

from toxiproxy import Proxy, Toxiproxy
from toxiproxy.exceptions import InvalidToxic, NotFound, ProxyExists

from chaos.errors import CannotRunError
from chaos.harness.hosts import KILL_WITH_PARENT, LOOPBACK, link_address, own_address
from chaos.harness.programs import environment
from raftkv.system.launcher.process import Process
from raftkv.tools.devcluster.toxiproxy import Placed, Toxic, places

START_TIMEOUT_S: Final = 10.0
STOP_TIMEOUT_S: Final = 5.0
STUCK_AFTER_S: Final = 5.0
"""Changing a toxic takes milliseconds. If it takes this long, Toxiproxy is stuck."""
# OSError includes the errors of the library `requests`, which the client uses.
_FAILURES: Final = (OSError, InvalidToxic, NotFound, ProxyExists, ValueError, KeyError)

Direction = tuple[int, int]
"""(from, to): data from the first member to the second."""


class LocalToxiproxy:
    def __init__(self, program: Path, log_path: Path, api_port: int, seed: int, peer_ports: Mapping[int, int]) -> None:
        self.api_port: Final = api_port
        self._command = (str(program), "-host", LOOPBACK, "-port", str(api_port), "-seed", str(seed))
        self._peer_ports = peer_ports
        self._process = Process("Toxiproxy", log_path, error=CannotRunError)

    def restart(self) -> None:
        """Starts a new server with a proxy for every ordered pair of members. Raises CannotRunError."""
        self.stop()
        self._process.spawn([*KILL_WITH_PARENT, *self._command], environment() | {"LOG_LEVEL": "warn"})
        server = _client(self.api_port)
        self._process.wait_ready(server.running, START_TIMEOUT_S)
        for dialer, listener in permutations(self._peer_ports, 2):
            name, port = f"m{dialer}-m{listener}", self._peer_ports[listener]
            listen = f"{link_address(dialer, listener)}:{port}"
            try:
                server.create(upstream=f"{own_address(listener)}:{port}", name=name, listen=listen)
            except _FAILURES as error:
                raise CannotRunError(f"Toxiproxy cannot listen on {listen} for the link {name}: {error}") from error

    def stop(self) -> None:
        self._process.stop(STOP_TIMEOUT_S)


class Links:
    """`put` and `lift` toxics by label. Every method may block for a few milliseconds.

    Toxiproxy's own API sometimes hangs when toxics change under load (Shopify/toxiproxy issue 558). It gives up after
    25 s, but that proxy stays stuck. So a server that fails a change is replaced by a new one with the same toxics.
    That breaks all connections between members.
    """

    def __init__(
        self, names: Mapping[int, str], api_port: int, restart: Callable[[], None], log: Callable[[str], None]
    ) -> None:
        """`names`: of the members, by number. `restart` replaces the server."""
        self._names = names
        self._restart_server = restart
        self._log = log
        self._server = _client(api_port)
        self._placed: dict[str, dict[Placed, Toxic]] = {}
        """Label -> its toxics."""

    @cached_property
    def _proxies(self) -> dict[str, Proxy]:
        return dict(self._server.proxies())

    def put(self, label: str, toxic: Toxic, directions: Iterable[Direction]) -> None:
        """Places a toxic on the data in these directions, under a new label. Raises CannotRunError.

        Not atomic: the first link is affected a few milliseconds before the last.
        """
        assert label not in self._placed, f"label {label} is in use"
        named = [(self._names[sender], self._names[receiver]) for sender, receiver in directions]
        placed = self._placed[label] = {place: toxic for ends in named for place in places(*ends, label)}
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

    def heal(self) -> None:
        """Removes all toxics, whoever placed them, and checks that none is left. Raises CannotRunError."""
        for label in list(self._placed):
            self.lift(label)
        try:
            if not self._server.reset():
                raise ValueError("it did not reset the proxies")
            left = [toxic for proxy in self._proxies.values() for toxic in proxy.toxics()]
        except _FAILURES as error:
            self._restart(error)
            return
        if left:
            raise CannotRunError(f"Toxiproxy still has toxics after healing: {', '.join(left)}")

    def _restart(self, why: Exception) -> None:
        """Starts a new server with the current toxics."""
        self._log(f"Toxiproxy failed ({why}); restarting it, which breaks all connections between members")
        self._restart_server()
        for toxics in self._placed.values():
            for place, toxic in toxics.items():
                try:
                    self._add(place, toxic)
                except _FAILURES as error:
                    raise CannotRunError(f"Toxiproxy rejected {toxic} on {place}: {error}") from error


def _client(api_port: int) -> Toxiproxy:
    _bypass_http_proxies()
    server = Toxiproxy()
    server.update_api_consumer(LOOPBACK, api_port)
    return server


def _bypass_http_proxies() -> None:
    """Excludes the loopback address from HTTP proxies in the environment, which the client library would use."""
    for name in ("no_proxy", "NO_PROXY"):
        excluded = os.environ.get(name, "")
        if LOOPBACK not in excluded.split(","):
            os.environ[name] = f"{excluded},{LOOPBACK}" if excluded else LOOPBACK

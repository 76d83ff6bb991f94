"""The links between members: one Toxiproxy proxy for each ordered pair, and the toxics that disturb them.

Proxy i-j has the connections that member i opens to member j. Data from i to j flows upstream on these, and downstream
on those that j has opened. etcd uses both ways, so a toxic on "data from i to j" is always placed on both proxies.

Owns the Toxiproxy server and the toxics. Knows only the numbers and ports of members.
"""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from toxiproxy import Proxy, Toxiproxy
from toxiproxy.exceptions import InvalidToxic, NotFound, ProxyExists

from chaos.errors import CannotRunError
from chaos.harness.names import DIES_WITH_US, LOOPBACK, link_address, own_address
from chaos.harness.programs import clean_environment

START_TIMEOUT_S: Final = 10.0
STOP_TIMEOUT_S: Final = 5.0
HANGS_S: Final = 5.0
"""A change of a toxic takes milliseconds. One that takes so long shows that Toxiproxy hangs."""
_POLL_S: Final = 0.05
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
"""Drops data and keeps connections open. They are closed at the end, because TCP cannot skip bytes."""


class Placed(NamedTuple):
    """The place of a toxic: a proxy, and one of its two streams."""

    proxy: str
    stream: str
    name: str


def proxy_name(dialler: int, listener: int) -> str:
    return f"m{dialler}-m{listener}"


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
    25 s, but that proxy stays stuck. So a server that refuses a change is replaced by a new one with the same toxics.
    Members see all their connections break then.
    """

    def __init__(
        self,
        program: Path,
        log_path: Path,
        api_port: int,
        seed: int,
        say: Callable[[str], None] = lambda _text: None,
    ) -> None:
        self._program = program
        self._log_path = log_path
        self._api_port = api_port
        self._seed = seed
        self._say = say
        self._peer_ports: Mapping[int, int] = {}
        self._process: subprocess.Popen[bytes] | None = None
        self._server = Toxiproxy()
        self._proxies: dict[str, Proxy] = {}
        self._placed: dict[str, dict[Placed, Toxic]] = {}
        """Label -> its toxics."""

    def start(self, peer_ports: Mapping[int, int]) -> None:
        """Starts the server with a proxy for every ordered pair of members. Raises CannotRunError."""
        _spare_loopback_the_proxies()
        self._peer_ports = peer_ports
        with self._log_path.open("ab") as log:
            where = ("-host", LOOPBACK, "-port", str(self._api_port))
            self._process = subprocess.Popen(
                [*DIES_WITH_US, self._program, *where, "-seed", str(self._seed)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                env=clean_environment() | {"LOG_LEVEL": "warn"},
                start_new_session=True,
            )
        self._server.update_api_consumer(LOOPBACK, self._api_port)
        self._wait_running(self._process)
        for dialler in peer_ports:
            for listener, port in peer_ports.items():
                if dialler != listener:
                    self._make_proxy(dialler, listener, port)

    def _wait_running(self, process: subprocess.Popen[bytes]) -> None:
        give_up_s = time.monotonic() + START_TIMEOUT_S
        while not self._server.running():
            if process.poll() is not None or time.monotonic() > give_up_s:
                raise CannotRunError(
                    f"the Toxiproxy server {self._program} does not answer on port {self._api_port}:\n"
                    + self._log_path.read_text(errors="replace")[-1000:]
                )
            time.sleep(_POLL_S)

    def _make_proxy(self, dialler: int, listener: int, port: int) -> None:
        name = proxy_name(dialler, listener)
        listen = f"{link_address(dialler, listener)}:{port}"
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
                began_s = time.monotonic()
                self._proxies[place.proxy].destroy_toxic(place.name)  # it says nothing of a failure
                if time.monotonic() - began_s > HANGS_S:
                    raise TimeoutError(f"it took {time.monotonic() - began_s:.0f} s to remove a toxic")
        except _FAILURES as error:
            self._restart(error)

    def heal(self) -> None:
        """Removes all toxics, and checks that none is left. Raises CannotRunError."""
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
        """A new server, with the toxics that there should be."""
        self._say(f"Toxiproxy failed ({why}): a new one takes its place, and all connections of members break")
        self.stop()
        self.start(self._peer_ports)
        for toxics in self._placed.values():
            for place, toxic in toxics.items():
                try:
                    self._add(place, toxic)
                except _FAILURES as error:
                    raise CannotRunError(f"Toxiproxy refused {toxic} on {place}: {error}") from error

    def stop(self) -> None:
        if self._process is not None and self._process.poll() is None:
            self._process.terminate()
            try:
                self._process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                self._process.kill()
                self._process.wait()


def _spare_loopback_the_proxies() -> None:
    """Excludes the loopback address from HTTP proxies in the environment, which the client library would use."""
    for name in ("no_proxy", "NO_PROXY"):
        spared = os.environ.get(name, "")
        if LOOPBACK not in spared.split(","):
            os.environ[name] = f"{spared},{LOOPBACK}" if spared else LOOPBACK

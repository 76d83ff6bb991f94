"""Faults as toxics of Toxiproxy, which has one proxy for each ordered pair of members.

Proxy a-b has the connections that member a opens to member b. Data from a to b flows upstream on these, and downstream
on those that b has opened, so a toxic on that data is always placed on both proxies.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence, Set
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from typing import Any, Final, NamedTuple

from raftkv.errors import StartError
from raftkv.observability.health.member_page import PATH
from raftkv.tools.devcluster.faults import Faults, Pair, pair_of
from raftkv.tools.http_client import HTTP_ERRORS, BadResponse, HttpClient

_API_TIMEOUT_S: Final = 10.0
_MEMBER_TIMEOUT_S: Final = 2.0
_METRICS_PORT: Final = 2381
"""The image serves plain HTTP there, even if clients use TLS."""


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


def places(sender: str, receiver: str, label: str) -> tuple[Placed, Placed]:
    """The two streams that carry data in this direction."""
    return (
        Placed(f"{sender}-{receiver}", "upstream", f"{label}-up"),
        Placed(f"{receiver}-{sender}", "downstream", f"{label}-down"),
    )


class ComposeNetwork:
    """A `Network`, as seen from a container next to the members, where their names are host names."""

    def __init__(self, address: str) -> None:
        self._address = address
        self.names: Sequence[str] = sorted({name for proxy in self._proxies() for name in proxy.split("-")})
        if not self.names:
            raise StartError(f"Toxiproxy at {address} has no proxies between members", "Its log says why")

    def leader(self) -> str:
        with ThreadPoolExecutor(len(self.names)) as pool:
            term, name = max(zip(pool.map(_term_as_leader, self.names), self.names, strict=True))
        if not term:
            raise StartError("the cluster has no leader right now", "Try again, or name a member")
        return name

    def faults(self) -> Faults:
        cut, delays_ms = set(), {}
        for name, proxy in self._proxies().items():
            pair = pair_of(*name.split("-"))
            toxics = {toxic["type"]: toxic["attributes"] for toxic in proxy["toxics"]}
            if CUT.type in toxics or not proxy["enabled"]:
                cut.add(pair)
            if "latency" in toxics:
                delays_ms[pair] = toxics["latency"]["latency"]
        return Faults(cut, delays_ms)

    def cut(self, pairs: Set[Pair]) -> None:
        self._put("cut", CUT, pairs)

    def delay(self, pairs: Set[Pair], delay_ms: int) -> None:
        self._put("delay", Toxic("latency", {"latency": delay_ms}), pairs)

    def heal(self) -> None:
        self._call("POST", "/reset")

    def _put(self, label: str, toxic: Toxic, pairs: Set[Pair]) -> None:
        """Updates the toxics that already have this label."""
        existing = {(name, each["name"]) for name, proxy in self._proxies().items() for each in proxy["toxics"]}
        for one, other in sorted(pairs):
            for proxy, stream, name in (*places(one, other, label), *places(other, one, label)):
                path = f"/proxies/{proxy}/toxics" + (f"/{name}" if (proxy, name) in existing else "")
                self._call("POST", path, {"name": name, "stream": stream, **toxic._asdict()})

    def _proxies(self) -> dict[str, Any]:
        """Without those that the user has added for other purposes."""
        found = self._call("GET", "/proxies")
        ends = {name: name.split("-") for name in found}
        return {name: found[name] for name, two in ends.items() if len(two) == 2 and two[::-1] in ends.values()}

    def _call(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        try:
            with closing(HTTPConnection(self._address, timeout=_API_TIMEOUT_S)) as connection:
                connection.request(method, path, None if body is None else json.dumps(body))
                response = connection.getresponse()
                if response.status not in (HTTPStatus.OK, HTTPStatus.NO_CONTENT):
                    raise BadResponse(f"{method} {path} returned {response.status}")
                return dict(json.loads(response.read() or b"{}"))
        except (*HTTP_ERRORS, ValueError, TypeError) as error:
            raise StartError(
                f"a request to Toxiproxy at {self._address} failed: {error}",
                "`deploy/cluster.sh heal` restarts it if necessary",
            ) from error


def _term_as_leader(name: str) -> int:
    """0 if the member is not the leader, or does not respond."""
    try:
        with HttpClient(name, _METRICS_PORT, _MEMBER_TIMEOUT_S) as http:
            page = json.loads(http.get(PATH))
        return int(page["term"]) if page["role"] == "leader" else 0
    except (*HTTP_ERRORS, ValueError, KeyError):
        return 0

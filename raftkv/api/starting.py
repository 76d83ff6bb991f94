"""What a connection to a client URL sees until the member serves.

It waits without a response, as with etcd. raftkv's own clients try one endpoint at a time and would wait with it, so
they are told at once that the member is starting.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from raftkv.api import errors
from raftkv.api.http.offline import serve_offline, serve_unavailable
from raftkv.api.listeners import PROBE_PATHS
from raftkv.api.methods import served_rows
from raftkv.rpc.causes import TEXT_STARTING
from raftkv.rpc.codes import Code
from raftkv.rpc.opening import OWN_OPENING
from raftkv.rpc.service import Method
from raftkv.server.conditions import Condition, Conditions

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.config.model import Config
    from raftkv.rpc.http_exchange import HttpExchange
    from raftkv.rpc.opening import Opening
    from raftkv.rpc.service import Routes
    from raftkv.server.repair.startup import Startup

_OWN_REQUEST: Final = re.compile(
    rb"\S+ \S+ HTTP/1\.1\r\n(?:.+\r\n)*?(?:User-Agent: raftkv-client/|(?i:x-raftkv-client):)"
)
"""From a subcommand, or from the console, which cannot choose its user agent."""
_PROBE: Final = re.compile(f"(?:{'|'.join(PROBE_PATHS)})(?:[/?]|$)".encode())


def must_wait(opening: Opening, *, answers_probes: bool) -> bool:
    """Whether a connection that has sent this gets no response yet."""
    is_own = opening.data.startswith(OWN_OPENING) or _OWN_REQUEST.match(opening.head)
    return not (is_own or (answers_probes and _PROBE.match(opening.path)))


class Starting:
    def __init__(self, config: Config, startup: Startup) -> None:
        self._config = config
        self._startup = startup
        self.conditions: Conditions | None = None
        """Those of the node, once `startup` has finished."""

    @property
    def activity(self) -> str:
        usual = "waiting for its peers" if self.conditions is None else "waiting for a quorum, or catching up"
        return self._long_activity() or usual

    def _long_activity(self) -> str:
        if self.conditions is None:
            return self._startup.activity
        return self.conditions.reason(Condition.VERIFYING).removeprefix("this member is ")

    def must_wait(self, opening: Opening) -> bool:
        """During a check or a repair probes get a response, so that no supervisor interrupts it."""
        return must_wait(opening, answers_probes=bool(self._long_activity()))

    def routes(self) -> Routes:
        """Every method, with a rejection."""
        rows = served_rows(self._config).items()
        return {f"/{name}".encode(): Method(f"/{name}", row.kind, _unreachable, self._reject) for name, row in rows}

    def handle(self, exchange: HttpExchange) -> None:
        serve_offline(self._startup, self.activity, exchange)

    def handle_peer(self, exchange: HttpExchange) -> None:
        serve_unavailable(self.activity, exchange)

    def _reject(self, _metadata: Callable[[str], str | None]) -> tuple[Code, str]:
        return errors.not_executed(f"{TEXT_STARTING}: it is {self.activity}")


def _unreachable(*_arguments: object) -> None:
    raise AssertionError("a starting member admits no call")

"""The pages of a member that does not serve yet, for example because it is verifying or repairing its data.

It is alive, so that no supervisor interrupts the repair, and it is not ready.
"""

from __future__ import annotations

import json
import time
from typing import TYPE_CHECKING

from raftkv.api.http.request import JSON, TEXT
from raftkv.observability.health.thresholds import REPAIR_DAYS
from raftkv.observability.metrics.exposition import CONTENT_TYPE, Exposition, Reader
from raftkv.observability.metrics.tables import ALL_FAMILIES

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.rpc.http_exchange import HttpExchange
    from raftkv.server.repair.history import History
    from raftkv.server.repair.startup import Startup


def repair_readers(history: History, *, is_repairing: bool) -> dict[str, Reader]:
    """The metrics that need no store."""
    return {
        "raftkv_repairs_total": lambda: [((part,), count) for part, count in history.counts.items()],
        "raftkv_recent_repairs": lambda: sum(
            time.time() - each.time_s < REPAIR_DAYS * 86400 for each in history.recent
        ),
        "raftkv_repair_last_timestamp_seconds": lambda: history.recent[-1].time_s if history.recent else 0,
        "raftkv_repair_lost_history_timestamp_seconds": lambda: max(
            (each.time_s for each in history.recent if each.lost_history_before), default=0
        ),
        "raftkv_repair_in_progress": lambda: int(is_repairing),
    }


def serving_readers(is_serving: Callable[[], bool], has_leader: Callable[[], bool]) -> dict[str, Reader]:
    """A member that does not serve reports no leader either. etcd's alert rules know nothing of `raftkv_serving`, and
    rely on an exit for everything else."""
    return {
        "raftkv_serving": lambda: int(is_serving()),
        "etcd_server_has_leader": lambda: int(is_serving() and has_leader()),
    }


def serve_offline(startup: Startup, activity: str, exchange: HttpExchange) -> None:
    path = exchange.path
    if path == "/livez" or path.startswith("/livez/"):
        exchange.respond(200, TEXT, b"ok\n")
    elif path == "/readyz" or path.startswith("/readyz/"):
        check = "linearizable_read" if activity.startswith("waiting") else "data_corruption"
        exchange.respond(503, TEXT, f"[-]{check} failed: {activity}\n".encode())
    elif path == "/health":
        exchange.respond(503, TEXT, _json({"health": "false", "reason": activity}))
    elif path == "/metrics":
        readers = repair_readers(startup.history, is_repairing=startup.is_repairing)
        readers |= serving_readers(lambda: False, lambda: False)
        text = "".join(Exposition((each for each in ALL_FAMILIES if each.name in readers), readers).chunks())
        exchange.respond(200, [("content-type", CONTENT_TYPE)], text.encode())
    else:
        serve_unavailable(activity, exchange)


def serve_unavailable(activity: str, exchange: HttpExchange) -> None:
    """In the form of the gateway's errors, with the code UNAVAILABLE."""
    exchange.respond(503, JSON, _json({"code": 14, "message": f"raftkv: this member is {activity}"}))


def _json(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode() + b"\n"

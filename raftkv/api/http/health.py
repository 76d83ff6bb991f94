"""/health, /livez and /readyz: the probe endpoints and their checks.

Same checks, texts and status codes as etcd, because tools compare them.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, TypeAlias

from raftkv.api.errors import status_of
from raftkv.api.http.request import JSON, TEXT
from raftkv.pb import rpc_pb2
from raftkv.server.errors import RequestTimedOut
from raftkv.state.apply.alarms import CORRUPT

if TYPE_CHECKING:
    from raftkv.api.http.request import Page, Request
    from raftkv.server.node import Node

_log = logging.getLogger(__name__)

Report: TypeAlias = Callable[[str], None]
"""report(error), called once, now or later. An empty text means that the check has passed."""
Check: TypeAlias = Callable[[Report], None]


class CheckCount:
    """The results of a check so far, for the metrics."""

    __slots__ = ("failed", "passed", "passes")

    def __init__(self) -> None:
        self.passed = 0
        """1 if the last run passed, otherwise 0."""
        self.passes = 0
        self.failed = 0

    def count(self, *, passed: bool) -> None:
        self.passed = int(passed)
        if passed:
            self.passes += 1
        else:
            self.failed += 1


class HealthPages:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._conditions = node.conditions
        self._checks: Mapping[str, Mapping[str, Check]] = {
            "/livez": {"serializable_read": self._serializable_read},
            "/readyz": {
                "data_corruption": self._data_corruption,
                "serializable_read": self._serializable_read,
                "linearizable_read": self._linearizable_read,
                "non_learner": self._non_learner,
            },
        }
        self.check_counts: Final = {
            (path[1:], name): CheckCount() for path, checks in self._checks.items() for name in checks
        }
        """(livez or readyz, name of the check) -> its results."""
        self.health_count: Final = CheckCount()
        """The results of /health."""

    def pages(self) -> dict[str, Page]:
        """By path. Each check also has a page of its own, such as /readyz/non_learner."""
        pages: dict[str, Page] = {"/health": self._health}
        for path, checks in self._checks.items():
            pages[path] = partial(self._run_chosen, path, checks)
            for name, check in checks.items():
                pages[f"{path}/{name}"] = partial(self._run, path, {name: check})
        return pages

    # --- /health ------------------------------------------------------------------------------------------------------

    def _health(self, request: Request) -> None:
        """As in etcd: check for alarms, then for a leader, then try a read."""
        excluded = set(request.query.get("exclude", ()))
        for _, alarm in self._node.alarms.active():
            name = rpc_pb2.AlarmType.Name(alarm)  # type: ignore[arg-type]
            if name not in excluded:
                self._respond_health(request, f"ALARM {name}")
                return
        report = partial(self._respond_read_health, request)
        if request.query.get("serializable", [""])[0] == "true":
            self._serializable_read(report)
        elif not self._node.leader_id and self._conditions.allowed.streams:
            self._respond_health(request, "RAFT NO LEADER")
        else:
            self._linearizable_read(report)

    def _respond_read_health(self, request: Request, error: str) -> None:
        self._respond_health(request, f"RANGE ERROR:{error}" if error else "")

    def _respond_health(self, request: Request, reason: str) -> None:
        self.health_count.count(passed=not reason)
        # `health` is a string and a failure ends in a newline, as in etcd: probes compare the bytes.
        body = json.dumps({"health": "false" if reason else "true", "reason": reason}, separators=(",", ":"))
        if reason:
            request.respond(503, TEXT, body.encode() + b"\n")
        else:
            request.respond(200, JSON, body.encode())

    # --- /livez and /readyz -------------------------------------------------------------------------------------------

    def _run_chosen(self, path: str, checks: Mapping[str, Check], request: Request) -> None:
        """Run all checks but the excluded ones."""
        excluded = set(request.query.get("exclude", ()))
        unknown = sorted(excluded.difference(checks, ("",)))
        if unknown:
            fields = {"path": request.path, "exclude": unknown}
            _log.warning("health probe excludes unknown checks", extra={"kv": fields})
        self._run(path, {name: check for name, check in checks.items() if name not in excluded}, request)

    def _run(self, path: str, checks: Mapping[str, Check], request: Request) -> None:
        """Start all checks, and respond when the last one has reported."""
        errors: dict[str, str] = {}

        def report(name: str, error: str) -> None:
            errors[name] = error
            self.check_counts[path[1:], name].count(passed=not error)
            if len(errors) == len(checks):
                _respond_probe(request, [(each, errors[each]) for each in checks])

        if not checks:
            _respond_probe(request, [])
        for name, check in checks.items():
            check(partial(report, name))

    # --- checks -------------------------------------------------------------------------------------------------------

    def _data_corruption(self, report: Report) -> None:
        """Fails while the CORRUPT alarm is active, or this member rejects calls because its data is in doubt."""
        in_doubt = self._conditions.why_not(lambda allowed: allowed.data)
        report("alarm activated: CORRUPT" if self._node.alarms.active(CORRUPT) else in_doubt)

    def _serializable_read(self, report: Report) -> None:
        """Fails on a stalled disk, as in etcd. Here the read itself would succeed, from the page cache."""
        if reason := self._conditions.why_not(lambda allowed: allowed.live):
            report(reason)
            return
        try:
            self._node.store.get(self._node.backend.read(), b"health")
        except Exception as failure:  # any error is what the probe has to report
            report(str(failure) or type(failure).__name__)
        else:
            report("")

    def _linearizable_read(self, report: Report) -> None:
        """Fails after the request timeout if there is no quorum. The read itself may take twice as long, because it
        waits for the previous round."""
        if reason := self._conditions.why_not(lambda allowed: allowed.streams):  # this member applies nothing
            report(reason)
            return
        waiting = _Waiting()

        def on_confirmed(_waiting: _Waiting, rejection: Exception | None) -> None:
            if waiting.cancelled:
                return
            waiting.cancelled = True
            timer.cancel()
            if rejection is not None:
                report(status_of(rejection).text)
            elif reason := self._conditions.why_not(lambda allowed: allowed.ready):
                report(reason)
            else:
                self._serializable_read(report)

        timer = self._node.loop.call_later(
            self._node.config.request_timeout_s, on_confirmed, waiting, RequestTimedOut()
        )
        self._node.linearizable(on_confirmed, waiting)

    def _non_learner(self, report: Report) -> None:
        report("not supported for learner" if self._node.is_learner else "")


class _Waiting:
    """A probe that waits for its read. Once it has responded, the read counts as cancelled, like a client's."""

    cancelled = False


def _respond_probe(request: Request, results: Sequence[tuple[str, str]]) -> None:
    lines = "".join(f"[-]{name} failed: {error}\n" if error else f"[+]{name} ok\n" for name, error in results)
    failed = [name for name, error in results if error]
    if failed:
        _log.warning("health probe failed", extra={"kv": {"path": request.path, "checks": failed}})
        request.respond(503, TEXT, lines.encode())
    else:
        request.respond(200, TEXT, f"{lines if 'verbose' in request.query else ''}ok\n".encode())

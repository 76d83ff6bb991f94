"""What the HTTP requests to a link do. A request is checked completely before it changes anything."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final
from urllib.parse import parse_qs

from raftkv.config.urls import Url
from raftkv.proxy.faults import MAX_DELAY_S, delay_seconds, total
from raftkv.proxy.listener import Listener
from raftkv.rpc.http1.requests import Request, RequestError
from raftkv.rpc.http_guard import Guard, Objection, host_name

_PARAMETERS: Final = {
    "/status": (),
    "/cut": ("member",),
    "/delay": ("time", "member"),
    "/drop-responses": ("member",),
    "/heal": (),
    "/reset": (),
}
"""The query parameters that each path accepts."""


class Control:
    def __init__(self, listeners: Sequence[Listener], port: int, host_names: Iterable[str]) -> None:
        """`port` is the control port. Requests may address the link by `host_names`, localhost or an IP address."""
        self._listeners = {str(number): each for number, each in enumerate(listeners, 1)}
        self._port = port
        self._guard = Guard(host_names)

    def handle(self, request: Request) -> dict[str, Any]:
        """Carries out a request, and returns the status after it. Raises RequestError."""
        host = self._admit(request)
        path, query = _parse(request)
        chosen = self._choose(query.get("member", []))
        delay_s = _delay_s(query.get("time", [])) if path == "/delay" else 0.0
        if path == "/drop-responses":
            _require_visible_writes(chosen)
        for listener in chosen:
            match path:
                case "/cut":
                    listener.change(is_cut=True)
                case "/delay":
                    listener.change(delay_s=delay_s)
                case "/drop-responses":
                    listener.change(drops_responses=True)
                case "/heal":
                    listener.heal()
                case "/reset":
                    listener.reset()
        return self.status(host)

    def status(self, host: str) -> dict[str, Any]:
        """Returns the addresses, faults and counts, for a caller that reaches this machine as `host`."""
        listeners = self._listeners.values()
        return {
            "control": str(Url("http", host, self._port)),
            "endpoints": [str(Url("https" if each.target.is_tls else "http", host, each.port)) for each in listeners],
            "targets": [str(each.target) for each in listeners],
            "faults": [
                {"cut": each.is_cut, "delay_s": each.delay_s, "drop_responses": each.drops_responses}
                for each in listeners
            ],
            "counts": total(each.counts for each in listeners)._asdict(),
        }

    def _admit(self, request: Request) -> str:
        """Returns the host that a request names. Raises RequestError for the request of a web page."""
        header = dict(reversed(request.headers)).get
        host = host_name(header)
        match self._guard.objection(request.method, header, is_strict=True):
            case Objection.FOREIGN_ORIGIN:
                raise RequestError(403, "web pages may not control a link; send the request without an Origin header")
            case Objection.UNKNOWN_HOST:
                raise RequestError(
                    403, f"the host {host!r} is not allowed; use an IP address, or add it to --host-whitelist"
                )
        return host

    def _choose(self, numbers: Sequence[str]) -> list[Listener]:
        """Returns the listeners of these members, or of all."""
        for number in numbers:
            if number not in self._listeners:
                known = ", ".join(f"{name} ({each.target})" for name, each in self._listeners.items())
                raise RequestError(400, f"there is no member {number!r}; give its number: {known}")
        return [self._listeners[number] for number in numbers or self._listeners]


def _parse(request: Request) -> tuple[str, dict[str, list[str]]]:
    """Returns the path and the parameters. Nothing is ignored: a misspelled `member` would put a fault on all."""
    path, _, query_text = request.target.partition("?")
    if path not in _PARAMETERS:
        raise RequestError(404, f"there is no path {path!r}; there are {', '.join(_PARAMETERS)}")
    method = "GET" if path == "/status" else "POST"
    if request.method != method:
        raise RequestError(405, f"{path} needs {method}, not {request.method}")
    if request.body:
        raise RequestError(400, "the request has a body; put parameters into the URL, as in /delay?time=50ms&member=1")
    query = parse_qs(query_text, keep_blank_values=True)
    for name in query:
        if name not in _PARAMETERS[path]:
            known = " and ".join(_PARAMETERS[path]) or "none"
            raise RequestError(400, f"{path} has no parameter {name!r}; it takes {known}")
    return path, query


def _delay_s(times: Sequence[str]) -> float:
    if len(times) != 1:
        raise RequestError(400, "/delay needs one time, as in /delay?time=50ms")
    try:
        return delay_seconds(times[0])
    except ValueError:
        raise RequestError(400, f"{times[0]!r} is not a time from 0 to {MAX_DELAY_S}s, such as 50ms") from None


def _require_visible_writes(listeners: Iterable[Listener]) -> None:
    for listener in listeners:
        if not listener.sees_writes:
            raise RequestError(
                409,
                f"cannot drop the responses of {listener.target}, because TLS hides which calls are writes; "
                "start the link with --cert-file, --key-file and --cacert, so that it can decrypt them",
            )

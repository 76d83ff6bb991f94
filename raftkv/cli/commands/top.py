"""`raftkv top`: current request rates, by prefix and by client."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from queue import SimpleQueue
from threading import Thread
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from raftkv.cli.framework.failures import EXIT_BAD_VALUE, CommandError
from raftkv.cli.framework.session import call
from raftkv.cli.framework.signals import Stopped, stoppable
from raftkv.cli.output.native_json import text
from raftkv.cli.output.stdio import write_stderr
from raftkv.cli.output.stream import Format
from raftkv.client import Code, EtcdError, OutcomeUnknown, PermissionDenied, Unavailable
from raftkv.client._methods import MEMBER_LIST, REQUESTS
from raftkv.display.escape import visible_line
from raftkv.display.units import size
from raftkv.pb import inspect_pb2, rpc_pb2
from raftkv.tools.remedies import described

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

ETCD: Final = "Only changes are shown: etcd and older raftkv do not report requests."
MAX_INTERVAL_S: Final = 60.0
MIN_INTERVAL_S: Final = 0.1
MAX_DEPTH: Final = 1000
GRACE_S: Final = 5.0
"""How long after the end of its interval a response may arrive."""
_REQUESTS: Final = REQUESTS._replace(repeatable=False)
"""One attempt with the full timeout. The interval may be longer than one endpoint's share of it, and a request for a
member that is down would be retried until the timeout."""


class Row(NamedTuple):
    """The requests for one prefix, or of one client."""

    name: bytes
    writes: int
    reads: int | None
    """None: unknown."""
    written_bytes: int
    read_bytes: int | None
    others: int = 0


class Measured(NamedTuple):
    seconds: float
    prefixes: list[Row]
    clients: list[Row] | None
    """None: unknown."""


def top(session: Session) -> None:
    session.no_arguments()
    seconds, depth, limit, count = (session.flag(name) for name in ("interval", "depth", "limit", "count"))
    if not MIN_INTERVAL_S <= seconds <= MAX_INTERVAL_S:
        raise CommandError(
            f"--interval must be between {MIN_INTERVAL_S:g}s and {MAX_INTERVAL_S:g}s", code=EXIT_BAD_VALUE
        )
    if not 1 <= depth <= MAX_DEPTH:
        raise CommandError(f"--depth={depth} must be between 1 and {MAX_DEPTH}", code=EXIT_BAD_VALUE)
    if limit < 1 or count < 0:
        raise CommandError("--limit must be at least 1, and --count at least 0", code=EXIT_BAD_VALUE)
    out = session.out
    measured = islice(_measure(session, seconds, depth), count or (None if out.is_pretty else 1))
    with stoppable():
        try:
            if out.is_pretty:
                _show(measured, limit)
                return
            for each in measured:
                if out.form is Format.NATIVE_JSON:
                    out.json(_as_json(each))
                else:
                    out.lines(_lines(each, limit))
                out.flush()
        except Stopped:
            pass


# --- measuring --------------------------------------------------------------------------------------------------------


def _measure(session: Session, seconds: float, depth: int) -> Iterator[Measured]:
    """Yields measurements indefinitely. Raises EtcdError."""
    try:
        while True:
            yield _query_members(session, seconds, depth)
    except EtcdError as failure:
        if failure.code is not Code.UNIMPLEMENTED:
            raise
    write_stderr(f"{ETCD}\n")
    yield from _watch_changes(session, seconds, depth)


def _query_members(session: Session, seconds: float, depth: int, *, is_last: bool = False) -> Measured:
    """A member counts only its own clients. Failures go to stderr. `is_last`: do not retry."""
    client = session.client.with_timeout(seconds + GRACE_S)
    members = call(client, MEMBER_LIST, rpc_pb2.MemberListRequest()).members

    results: SimpleQueue[tuple[int, inspect_pb2.RequestsResponse | Exception]] = SimpleQueue()

    def query(member_id: int) -> None:
        request = inspect_pb2.RequestsRequest(seconds=seconds, depth=depth, member_id=member_id)
        try:
            results.put((member_id, call(client, _REQUESTS, request)))
        except OutcomeUnknown as failure:
            results.put((member_id, Unavailable(failure.text, failure.code)))  # the request changes nothing
        except Exception as failure:  # any exception: the main thread waits for one result per member
            results.put((member_id, failure))

    for member in members:  # not a pool, which would wait for all responses even after Ctrl-C
        Thread(target=query, args=(member.ID,), daemon=True).start()
    by_id = dict(results.get() for _ in members)
    found = [(member, by_id[member.ID]) for member in members]
    for _, response in found:
        if isinstance(response, PermissionDenied) or not isinstance(response, EtcdError | inspect_pb2.RequestsResponse):
            raise response
    responses = [response for _, response in found if isinstance(response, inspect_pb2.RequestsResponse)]
    failures = [(member, response) for member, response in found if isinstance(response, EtcdError)]
    if not responses:
        if isinstance(failures[0][1], Unavailable) and not is_last:
            return _query_members(session, seconds, depth, is_last=True)  # the relaying member has stopped
        raise failures[0][1]
    for member, failure in failures:
        write_stderr(f"raftkv: the clients of {member.name or f'{member.ID:x}'} are missing: {described(failure)}\n")
    prefixes = _summed((each.prefix, each, 0) for response in responses for each in response.prefixes)
    clients = _summed((_client_name(each), each, each.others) for response in responses for each in response.clients)
    return Measured(max(each.seconds for each in responses), prefixes, clients)


def _summed(rows: Iterator[tuple[bytes, Any, int]]) -> list[Row]:
    """Sums by name, busiest first."""
    sums: dict[bytes, list[int]] = {}
    for name, each, others in rows:
        counts = sums.setdefault(name, [0] * 5)
        for at, more in enumerate((each.writes, each.reads, each.written_bytes, each.read_bytes, others)):
            counts[at] += more
    return sorted((Row(name, *counts) for name, counts in sums.items()), key=lambda row: (-_total(row), row.name))


def _total(row: Row) -> int:
    return row.writes + (row.reads or 0) + row.others


def _client_name(client: inspect_pb2.ClientRequests) -> bytes:
    name, address = client.user or client.certificate, client.address or "unix"
    more = f", {client.connections} connections" if client.connections > 1 else ""
    return (f"{name} ({address}{more})" if name else f"{address}{more}").encode()


def _watch_changes(session: Session, seconds: float, depth: int) -> Iterator[Measured]:
    """Counts the events of a watch, so it also works with etcd."""
    # Imported here, because it loads the store.
    from raftkv.state.mvcc.usage import prefix_of

    with session.client.watch(prefix="") as changes:
        while True:
            counts: dict[bytes, list[int]] = {}
            started = time.monotonic()
            while (left_s := started + seconds - time.monotonic()) > 0:
                response = changes.next_answer(left_s)
                for event in response.events if response is not None else ():
                    count = counts.setdefault(prefix_of(event.key, 0, depth), [0, 0])
                    count[0] += 1
                    count[1] += len(event.key) + len(event.value)
            rows = [Row(name, writes, None, written, None) for name, (writes, written) in counts.items()]
            yield Measured(time.monotonic() - started, sorted(rows, key=lambda row: (-row.writes, row.name)), None)


# --- output -----------------------------------------------------------------------------------------------------------


def _as_json(measured: Measured) -> dict[str, Any]:
    def counts(row: Row) -> dict[str, Any]:
        return {each: getattr(row, each) for each in ("writes", "reads", "written_bytes", "read_bytes")}

    clients = measured.clients
    return {
        "seconds": round(measured.seconds, 3),
        "prefixes": [text("prefix", row.name) | counts(row) for row in measured.prefixes],
        "clients": None
        if clients is None
        else [{"client": row.name.decode(errors="replace")} | counts(row) | {"others": row.others} for row in clients],
    }


def _lines(measured: Measured, limit: int) -> Iterator[str]:
    for kind, rows in (("prefix", measured.prefixes), ("client", measured.clients or [])):
        for row in rows[:limit]:
            cells = _cells(row, measured.seconds, "", lambda value: f"{value:.0f}")
            yield ", ".join((kind, *cells, visible_line(row.name)))


def _cells(row: Row, seconds: float, separator: str, show_bytes: Callable[[float], str]) -> tuple[str, ...]:
    """Rates per second. `separator`: the thousands separator."""

    def show_count(value: float) -> str:
        return f"{value:{separator}.0f}" if value >= 10 or not value else f"{value:.1f}"

    def rate(value: int | None, show: Callable[[float], str]) -> str:
        return "-" if value is None else show(value / seconds)

    return (
        rate(row.writes, show_count),
        rate(row.reads, show_count),
        rate(row.written_bytes, show_bytes),
        rate(row.read_bytes, show_bytes),
    )


def _show(measured: Iterator[Measured], limit: int) -> None:
    from rich.live import Live
    from rich.text import Text

    from raftkv.cli.output.pretty import Column, console, table

    offscreen = console()  # Live's console would add its own control sequences
    numbers = [
        Column(name, is_number=True, is_optional=at > 1)
        for at, name in enumerate(("WRITES/S", "READS/S", "IN/S", "OUT/S"))
    ]

    def tables(each: Measured) -> str:
        with offscreen.capture() as captured:
            for title, rows in (("PREFIX", each.prefixes), ("CLIENT", each.clients)):
                if rows is not None:
                    table([*numbers, Column(title, "bold")], _pretty_rows(rows, limit, each.seconds), offscreen)
                    offscreen.print()
        return captured.get()

    with Live(Text("counting ..."), console=console(), auto_refresh=False, vertical_overflow="crop") as live:
        for each in measured:
            live.update(Text.from_ansi(tables(each)), refresh=True)


def _pretty_rows(rows: Sequence[Row], limit: int, seconds: float) -> list[tuple[str, ...]]:
    shown = [
        (*_cells(row, seconds, ",", lambda value: size(int(value))), visible_line(row.name) or "(no slash)")
        for row in rows
    ]
    return shown[:limit] or [("0", "0", "-", "-", "nothing")]

"""`raftkv top`: current request rates, by prefix and by client."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from queue import SimpleQueue
from threading import Thread
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from raftkv.cli.framework.failures import EXIT_BAD_VALUE, CommandError
from raftkv.cli.framework.session import call
from raftkv.cli.framework.signals import Stopped, stoppable
from raftkv.cli.output.native_json import text
from raftkv.cli.output.prefixes import outline
from raftkv.cli.output.stdio import write_stderr
from raftkv.cli.output.stream import Format
from raftkv.client import Code, EtcdError, OutcomeUnknown, PermissionDenied, Unavailable
from raftkv.client._methods import MEMBER_LIST, REQUESTS
from raftkv.display.escape import visible_line
from raftkv.display.units import size
from raftkv.pb import inspect_pb2, rpc_pb2
from raftkv.prefix_tree import PrefixTree, Weigh, by_share, prefix_of
from raftkv.steps import run_to_end
from raftkv.tools.remedies import described

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

ETCD: Final = "Only changes are shown: etcd does not report requests."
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
    events: int | None = None


_COUNTERS: Final = ("writes", "reads", "events", "others", "written_bytes", "read_bytes")
_MESSAGES: Final = slice(4)
_BYTES: Final = slice(4, None)
_OTHER_CLIENTS: Final = b"(other clients)"
"""Members use this name too."""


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
    members = call(session.client, MEMBER_LIST, rpc_pb2.MemberListRequest()).members
    client = session.client.with_timeout(seconds + GRACE_S)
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
    prefixes = _summed((each.prefix, each) for response in responses for each in response.prefixes)
    clients = [each for response in responses for each in response.clients]
    connections: Counter[tuple[str, str]] = Counter()
    for each in clients:
        connections[_who(each)] += each.connections
    named = _summed((_client_name(*_who(each), connections[_who(each)]), each) for each in clients)
    return Measured(max(each.seconds for each in responses), prefixes, named)


def _counts(counted: object) -> list[int]:
    return [getattr(counted, name, None) or 0 for name in _COUNTERS]


def _row(name: bytes, counts: list[int], *, has_reads: bool = True) -> Row:
    writes, reads, events, others, written_bytes, read_bytes = counts
    if has_reads:
        return Row(name, writes, reads, written_bytes, read_bytes, others, events)
    return Row(name, writes, None, written_bytes, None)


def _summed(counted: Iterable[tuple[bytes, object]]) -> list[Row]:
    """Sums by name, busiest first."""
    sums: dict[bytes, list[int]] = {}
    for name, each in counted:
        counts = sums.setdefault(name, [0] * len(_COUNTERS))
        for at, more in enumerate(_counts(each)):
            counts[at] += more
    return sorted((_row(name, counts) for name, counts in sums.items()), key=_busiest_first)


def _busiest_first(row: Row) -> tuple[int, bytes]:
    return -sum(_counts(row)[_MESSAGES]), row.name


def _who(client: inspect_pb2.ClientRequests) -> tuple[str, str]:
    return client.user or client.certificate, client.address or "unix"


def _client_name(name: str, address: str, connections: int) -> bytes:
    more = f", {connections} connections" if connections > 1 else ""
    return (f"{name} ({address}{more})" if name else f"{address}{more}").encode()


def _watch_changes(session: Session, seconds: float, depth: int) -> Iterator[Measured]:
    """Counts the events of a watch, so it also works with etcd."""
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
        return {each: getattr(row, each) for each in ("writes", "reads", "written_bytes", "read_bytes", "events")}

    clients = measured.clients
    return {
        "seconds": round(measured.seconds, 3),
        "prefixes": [text("prefix", row.name) | counts(row) for row in measured.prefixes],
        "clients": None
        if clients is None
        else [{"client": row.name.decode(errors="replace")} | counts(row) | {"others": row.others} for row in clients],
    }


def _weigh(rows: list[Row]) -> Weigh:
    """A row matters if it has many of the messages, or many of the bytes."""
    return by_share([(row.name, _counts(row)) for row in rows], _MESSAGES, _BYTES)


def _tree(prefixes: list[Row], limit: int) -> PrefixTree:
    tree = PrefixTree(b"", len(_COUNTERS), limit, _weigh(prefixes))
    run_to_end(tree.add((row.name, _counts(row)) for row in prefixes))
    return tree


def _few_prefixes(prefixes: list[Row], limit: int) -> list[Row]:
    """At most `limit` rows. Two or more add up to the total."""
    if len(prefixes) <= limit:
        return prefixes
    rows = run_to_end(_tree(prefixes, max(1, limit - 1)).rows())  # the root is a row too
    return sorted((_row(*each, has_reads=prefixes[0].reads is not None) for each in rows), key=_busiest_first)[:limit]


def _few_clients(clients: list[Row], limit: int) -> list[Row]:
    """At most `limit` rows. Two or more add up to the total."""
    weigh = _weigh(clients)
    ranked = sorted(clients, key=lambda row: (row.name == _OTHER_CLIENTS, -weigh(_counts(row))))
    if len(ranked) <= limit or limit == 1:
        return ranked[:limit]
    return ranked[: limit - 1] + _summed((_OTHER_CLIENTS, row) for row in ranked[limit - 1 :])


def _lines(measured: Measured, limit: int) -> Iterator[str]:
    prefixes, clients = _few_prefixes(measured.prefixes, limit), _few_clients(measured.clients or [], limit)
    for kind, rows in (("prefix", prefixes), ("client", clients)):
        for row in rows:
            writes, reads, _, _, *in_and_out = _cells(row, measured.seconds, "", lambda value: f"{value:.0f}")
            yield ", ".join((kind, writes, reads, *in_and_out, visible_line(row.name)))


def _cells(row: Row, seconds: float, separator: str, show_bytes: Callable[[float], str]) -> tuple[str, ...]:
    """Rates per second. `separator`: the thousands separator."""

    def show_count(value: float) -> str:
        return f"{value:{separator}.0f}" if value >= 10 or not value else f"{value:.1f}"

    def rate(value: int | None, show: Callable[[float], str]) -> str:
        return "-" if value is None else show(value / seconds)

    return (
        rate(row.writes, show_count),
        rate(row.reads, show_count),
        rate(row.events, show_count),
        rate(row.others or None, show_count),
        rate(row.written_bytes, show_bytes),
        rate(row.read_bytes, show_bytes),
    )


def _show(measured: Iterator[Measured], limit: int) -> None:
    from rich.live import Live
    from rich.text import Text

    from raftkv.cli.output.pretty import Column, console, table

    offscreen = console()  # Live's console would add its own control sequences
    titles = ("WRITES/S", "READS/S", "EVENTS/S", "OTHER/S", "IN/S", "OUT/S")
    numbers = [
        Column(name, is_number=True, is_optional=at > 1, hides_if_empty=at in (2, 3)) for at, name in enumerate(titles)
    ]

    def tables(each: Measured) -> str:
        clients = (
            None
            if each.clients is None
            else [(visible_line(row.name), row) for row in _few_clients(each.clients, limit)]
        )
        with offscreen.capture() as captured:
            for title, rows in (("PREFIX", _outline(each, limit)), ("CLIENT", clients)):
                if rows is not None:
                    table([*numbers, Column(title, "bold")], _pretty_rows(rows, each.seconds), offscreen)
                    offscreen.print()
        return captured.get()

    with Live(Text("counting ..."), console=console(), auto_refresh=False, vertical_overflow="crop") as live:
        for each in measured:
            live.update(Text.from_ansi(tables(each)), refresh=True)


def _outline(measured: Measured, limit: int) -> list[tuple[str, Row]]:
    weigh = _weigh(measured.prefixes)
    lines = outline(_tree(measured.prefixes, limit).totals(), lambda each: -weigh(each[1]))
    return [(label, _row(b"", counts, has_reads=measured.clients is not None)) for label, counts in lines]


def _pretty_rows(rows: list[tuple[str, Row]], seconds: float) -> list[tuple[str, ...]]:
    shown = [(*_cells(row, seconds, ",", lambda value: size(int(value))), label) for label, row in rows]
    return shown or [("0", "0", "-", "-", "-", "-", "nothing")]

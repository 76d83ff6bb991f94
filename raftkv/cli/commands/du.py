"""`raftkv du`: storage usage by key prefix."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_BAD_VALUE, CommandError
from raftkv.cli.framework.progress import busy, progress_bar
from raftkv.cli.framework.session import call
from raftkv.cli.output.native_json import of_message, text
from raftkv.cli.output.prefixes import outline
from raftkv.cli.output.quotas import as_sentence, print_quotas, usage_of
from raftkv.cli.output.stdio import write_stderr, write_stdout
from raftkv.cli.output.stream import Format
from raftkv.client import Code, EtcdError, PermissionDenied, Unavailable
from raftkv.client._interval import after_prefix
from raftkv.client._methods import CHILDREN, STATUS, USAGE
from raftkv.display.escape import visible_line
from raftkv.display.units import size
from raftkv.pb import inspect_pb2, quota_pb2, rpc_pb2
from raftkv.prefix_tree import PrefixTree, prefix_of
from raftkv.steps import run_to_end

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session
    from raftkv.client import KeyValue

NOT_ALL: Final = "Only current values are counted: {why}."
ETCD: Final = "etcd does not report the size of old revisions"
NOT_ROOT: Final = "only the root user can see the size of old revisions"
ROLLED_UP: Final = (
    "{count:,} smaller prefixes are counted in their parents. To see more, name a prefix or raise --limit."
)
OUTDATED: Final = (
    "These figures may be outdated: no quorum has confirmed them. `raftkv status` shows which members have one."
)
MAX_DEPTH: Final = 1000
SCREEN_PREFIXES: Final = 25
MAX_PREFIXES: Final = 100_000
TIMEOUT_S: Final = 600.0
"""Overrides a shorter --command-timeout, because a million keys take several seconds."""
FIRST_PAGE_KEYS: Final = 500
MAX_PAGE_KEYS: Final = 10_000
PAGE_BYTES: Final = 4 << 20
"""The target size of a page when all keys must be read."""


class Row(NamedTuple):
    prefix: bytes
    keys: int
    revisions: int | None
    """None: unknown."""
    size_bytes: int


_ORDERS: Final[dict[str, Callable[[Row], Any]]] = {
    "size": lambda row: (-row.size_bytes, row.prefix),
    "keys": lambda row: (-row.keys, row.prefix),
    "revisions": lambda row: (-(row.revisions or 0), row.prefix),
    "name": lambda row: row.prefix,
}
_MEASURES: Final = {"keys": inspect_pb2.UsageRequest.KEYS, "revisions": inspect_pb2.UsageRequest.REVISIONS}
"""The measure that decides which prefixes are small, if it is not their size."""


class Report(NamedTuple):
    rows: list[Row]
    quotas: list[quota_pb2.PrefixQuota]
    rolled_up: int = 0
    limitation: str = ""
    """The reason if the rows lack old revisions."""
    may_be_outdated: bool = False


def du(session: Session) -> None:
    if len(session.arguments) > 1:
        raise CommandError("du takes at most one prefix", code=EXIT_BAD_ARGUMENTS)
    prefix = os.fsencode(session.arguments[0]) if session.arguments else b""
    depth, order = session.flag("depth"), session.flag("sort")
    if not 1 <= depth <= MAX_DEPTH:
        raise CommandError(f"--depth={depth} must be between 1 and {MAX_DEPTH}", code=EXIT_BAD_VALUE)
    if order not in _ORDERS:
        raise CommandError(f"--sort={order}: unknown order", f"Choose {', '.join(_ORDERS)}", EXIT_BAD_VALUE)
    out = session.out
    limit = session.flag("limit") or (SCREEN_PREFIXES if out.is_pretty else MAX_PREFIXES)
    if not 1 <= limit <= MAX_PREFIXES:
        raise CommandError(f"--limit={limit} must be between 1 and {MAX_PREFIXES}", code=EXIT_BAD_VALUE)
    measure = _MEASURES.get(order, inspect_pb2.UsageRequest.BYTES)
    request = inspect_pb2.UsageRequest(prefix=prefix, depth=depth, limit=limit, measure=measure)
    rows, quotas, rolled_up, limitation, may_be_outdated = _usage(session, request)

    def row_of(name: bytes, counts: list[int]) -> Row:
        return Row(name, counts[1], None if limitation else counts[2], counts[0])

    # Again, because counting all keys, as for etcd, yields every prefix.
    tree = PrefixTree(prefix, 3, limit, itemgetter(0 if limitation and order == "revisions" else measure))
    run_to_end(tree.add((row.prefix, [row.size_bytes, row.keys, row.revisions or 0]) for row in rows))
    totals = tree.totals()
    rows = sorted((row_of(*each) for each in run_to_end(tree.rows())), key=_ORDERS[order])
    total, rolled_up = row_of(*totals[0]), rolled_up + tree.rolled_up
    if may_be_outdated:
        write_stderr(f"{OUTDATED}\n")
    if out.form is Format.NATIVE_JSON:
        found = {
            "total": _as_json(total),
            "prefixes": [_as_json(row) for row in rows],
            "rolled_up": rolled_up,
            "may_be_outdated": may_be_outdated,
        }
        out.json(found | ({"quotas": [of_message(each) for each in quotas]} if quotas else {}))
        return
    if limitation:
        write_stderr(f"{NOT_ALL.format(why=limitation)}\n")
    if rolled_up:
        write_stderr(f"{ROLLED_UP.format(count=rolled_up)}\n")
    if out.is_pretty:
        lines = outline(totals, lambda each: _ORDERS[order](row_of(*each)))
        _show([(label, row_of(b"", counts)) for label, counts in lines], total)
        if quotas:
            write_stdout("\n")
            print_quotas(map(usage_of, quotas))
    else:
        out.lines(", ".join(_cells(row)) for row in (*rows, total))
        # Not on stdout, whose last line is the total.
        write_stderr("".join(f"{as_sentence(usage_of(each))}\n" for each in quotas))


def _usage(session: Session, request: inspect_pb2.UsageRequest) -> Report:
    client = session.client.with_timeout(max(session.flag("command-timeout"), TIMEOUT_S))
    try:
        with busy(session.args, "counting keys and revisions"):
            confirmed = _confirmed_revision(session, request.prefix)
            found = call(client, USAGE, request)
    except PermissionDenied as rejection:
        if "permission denied" not in str(rejection):
            raise
        return Report(_counted(session, request.prefix, request.depth), [], limitation=NOT_ROOT)
    except EtcdError as failure:
        if failure.code is not Code.UNIMPLEMENTED:
            raise
        return Report(_counted(session, request.prefix, request.depth), [], limitation=ETCD)
    rows = [Row(each.prefix, each.keys, each.revisions, each.bytes) for each in found.prefixes]
    may_be_outdated = confirmed is None or found.header.revision < confirmed  # another member may have counted
    return Report(rows, list(found.quotas), found.rolled_up, may_be_outdated=may_be_outdated)


def _confirmed_revision(session: Session, prefix: bytes) -> int | None:
    """The revision of a linearizable read; None without a quorum. Raises EtcdError if no member serves this user
    within --command-timeout, so that the count's long timeout is not spent on waiting for one."""
    has_leader = session.call(STATUS, rpc_pb2.StatusRequest()).leader != 0
    if not has_leader and len(session.endpoints) == 1:
        return None
    request = inspect_pb2.ChildrenRequest(prefix=prefix, limit=1, linearizable=True)  # a learner would reject a Range
    try:
        return session.call(CHILDREN, request).header.revision
    except Unavailable:
        return None


def _counted(session: Session, prefix: bytes, depth: int) -> list[Row]:
    """The fallback: reads all keys."""
    keys: dict[bytes, int] = {}
    sizes: dict[bytes, int] = {}
    begin = len(prefix)
    for kv in _all(session, prefix):
        name = prefix_of(kv.key, begin, depth)
        keys[name] = keys.get(name, 0) + 1
        sizes[name] = sizes.get(name, 0) + len(kv.key) + len(kv.value)
    return [Row(name, count, None, sizes[name]) for name, count in keys.items()]


def _all(session: Session, prefix: bytes) -> Iterator[KeyValue]:
    """Reads in pages whose length adapts to the size of the values."""
    client = session.client
    total, done = client.count(prefix=prefix), 0
    start: bytes | None = prefix or None
    revision, limit = 0, FIRST_PAGE_KEYS
    with progress_bar(session.args, "reading keys", of_bytes=False) as progress:
        while True:
            page = client.range(start=start, end=after_prefix(prefix), limit=limit, revision=revision)
            yield from page
            done += len(page)
            if progress is not None:
                progress(done, max(total, done))
            if not page.more:
                return
            revision = revision or page.revision
            start = page[-1].key + b"\0"
            mean_bytes = max(1, sum(len(kv.value) + len(kv.key) for kv in page) // len(page))
            limit = max(1, min(PAGE_BYTES // mean_bytes, MAX_PAGE_KEYS))


def _as_json(row: Row) -> dict[str, Any]:
    return text("prefix", row.prefix) | {"keys": row.keys, "revisions": row.revisions, "bytes": row.size_bytes}


def _cells(row: Row) -> tuple[str, ...]:
    revisions = "-" if row.revisions is None else str(row.revisions)
    return str(row.size_bytes), str(row.keys), revisions, visible_line(row.prefix)


def _show(rows: list[tuple[str, Row]], total: Row) -> None:
    from raftkv.cli.output.pretty import Column, table

    def cells(label: str, row: Row) -> list[str]:
        share = row.size_bytes / (total.size_bytes or 1)
        revisions = "-" if row.revisions is None else f"{row.revisions:,}"
        return [size(row.size_bytes), f"{share:.1%}", f"{row.keys:,}", revisions, label]

    columns = [Column(title, is_number=True) for title in ("SIZE", "SHARE", "KEYS", "REVISIONS")]
    table([*columns, Column("PREFIX", "bold")], [cells(*each) for each in (*rows, ("total", total))])

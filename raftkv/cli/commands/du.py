"""`raftkv du`: storage usage by key prefix."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_BAD_VALUE, CommandError
from raftkv.cli.framework.session import call
from raftkv.cli.output.native_json import of_message, text
from raftkv.cli.output.progress import busy, progress_bar
from raftkv.cli.output.quotas import as_sentence, print_quotas, usage_of
from raftkv.cli.output.stdio import write_stderr, write_stdout
from raftkv.cli.output.stream import Format
from raftkv.client import Code, EtcdError, PermissionDenied
from raftkv.client._interval import after_prefix
from raftkv.client._methods import USAGE
from raftkv.display.escape import visible_line
from raftkv.display.units import size
from raftkv.pb import inspect_pb2, quota_pb2

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session
    from raftkv.client import Client, KeyValue

NOT_ALL: Final = "Only current values are counted: {why}."
ETCD: Final = "etcd and older raftkv do not report the size of old revisions"
NOT_ROOT: Final = "only the root user can see the size of old revisions"
MAX_DEPTH: Final = 1000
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


def du(session: Session) -> None:
    if len(session.arguments) > 1:
        raise CommandError("du takes at most one prefix", code=EXIT_BAD_ARGUMENTS)
    prefix = os.fsencode(session.arguments[0]) if session.arguments else b""
    depth, order = session.flag("depth"), session.flag("sort")
    if not 1 <= depth <= MAX_DEPTH:
        raise CommandError(f"--depth={depth} must be between 1 and {MAX_DEPTH}", code=EXIT_BAD_VALUE)
    if order not in _ORDERS:
        raise CommandError(f"--sort={order}: unknown order", f"Choose {', '.join(_ORDERS)}", EXIT_BAD_VALUE)
    rows, quotas, limitation = _usage(session, prefix, depth)
    rows.sort(key=_ORDERS[order])
    out, total = session.out, _total(prefix, rows)
    if out.form is Format.NATIVE_JSON:
        found = {"total": _as_json(total), "prefixes": [_as_json(row) for row in rows]}
        out.json(found | ({"quotas": [of_message(each) for each in quotas]} if quotas else {}))
        return
    if limitation:
        write_stderr(f"{NOT_ALL.format(why=limitation)}\n")
    if out.is_pretty:
        _show(rows, total)
        if quotas:
            write_stdout("\n")
            print_quotas(map(usage_of, quotas))
    else:
        out.lines(", ".join(_cells(row)) for row in (*rows, total))
        # Not on stdout, whose last line is the total.
        write_stderr("".join(f"{as_sentence(usage_of(each))}\n" for each in quotas))


def _usage(session: Session, prefix: bytes, depth: int) -> tuple[list[Row], list[quota_pb2.PrefixQuota], str]:
    """The rows, the quotas that apply, and the reason if the rows lack old revisions."""
    client = session.client.with_timeout(max(session.flag("command-timeout"), TIMEOUT_S))
    request = inspect_pb2.UsageRequest(prefix=prefix, depth=depth)
    try:
        with busy("counting keys and revisions"):
            found = call(client, USAGE, request)
    except PermissionDenied as rejection:
        if "permission denied" not in str(rejection):
            raise
        return _counted(session.client, prefix, depth), [], NOT_ROOT
    except EtcdError as failure:
        if failure.code is not Code.UNIMPLEMENTED:
            raise
        return _counted(session.client, prefix, depth), [], ETCD
    return [Row(each.prefix, each.keys, each.revisions, each.bytes) for each in found.prefixes], list(found.quotas), ""


def _counted(client: Client, prefix: bytes, depth: int) -> list[Row]:
    """The fallback: reads all keys."""
    # Imported here, because it loads the store.
    from raftkv.state.mvcc.usage import prefix_of

    keys: dict[bytes, int] = {}
    sizes: dict[bytes, int] = {}
    begin = len(prefix)
    for kv in _all(client, prefix):
        name = prefix_of(kv.key, begin, depth)
        keys[name] = keys.get(name, 0) + 1
        sizes[name] = sizes.get(name, 0) + len(kv.key) + len(kv.value)
    return [Row(name, count, None, sizes[name]) for name, count in keys.items()]


def _all(client: Client, prefix: bytes) -> Iterator[KeyValue]:
    """Reads in pages whose length adapts to the size of the values."""
    total, done = client.count(prefix=prefix), 0
    start: bytes | None = prefix or None
    revision, limit = 0, FIRST_PAGE_KEYS
    with progress_bar("reading keys", of_bytes=False) as progress:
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


def _total(prefix: bytes, rows: list[Row]) -> Row:
    revisions = None if any(row.revisions is None for row in rows) else sum(row.revisions or 0 for row in rows)
    return Row(prefix, sum(row.keys for row in rows), revisions, sum(row.size_bytes for row in rows))


def _as_json(row: Row) -> dict[str, Any]:
    return text("prefix", row.prefix) | {"keys": row.keys, "revisions": row.revisions, "bytes": row.size_bytes}


def _cells(row: Row) -> tuple[str, ...]:
    revisions = "-" if row.revisions is None else str(row.revisions)
    return str(row.size_bytes), str(row.keys), revisions, visible_line(row.prefix)


def _show(rows: list[Row], total: Row) -> None:
    from raftkv.cli.output.pretty import Column, table

    columns = [Column("SIZE", is_number=True), Column("KEYS", is_number=True), Column("REVISIONS", is_number=True)]
    lines = [
        [size(row.size_bytes), f"{row.keys:,}", "-" if row.revisions is None else f"{row.revisions:,}", name]
        for row, name in ((*((row, visible_line(row.prefix) or "(no slash)") for row in rows), (total, "total")))
    ]
    table([*columns, Column("PREFIX", "bold")], lines)

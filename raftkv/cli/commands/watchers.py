"""`raftkv watchers`: lists the watchers and their lag."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from raftkv.cli.framework.connection import endpoints_of_member
from raftkv.cli.framework.failures import EXIT_BAD_VALUE, EXIT_FAILED, CommandError
from raftkv.cli.framework.session import call
from raftkv.cli.output.native_json import text
from raftkv.cli.output.stdio import write_stderr
from raftkv.cli.output.stream import Format
from raftkv.client import Code, EtcdError, PermissionDenied
from raftkv.client._interval import TO_THE_END, after_prefix
from raftkv.client._methods import MEMBER_LIST, WATCHERS
from raftkv.display.escape import visible_line
from raftkv.display.units import size
from raftkv.pb import inspect_pb2, rpc_pb2
from raftkv.tools.remedies import described, remedy

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

NOT_ETCD: Final = "this server is etcd, which cannot list its watchers"
MAX_LIMIT: Final = 2**31 - 1
"""The maximum of the request field. No member has that many watchers."""
HINT: Final = "Its /metrics page has the number of watchers: etcd_debugging_mvcc_watcher_total"

Found = tuple[str, inspect_pb2.Watcher]
"""Name of the member, and one of its watchers."""


def watchers(session: Session) -> int:
    session.no_arguments()
    limit = session.flag("limit")
    if limit < 0:
        raise CommandError(f"--limit={limit} is negative", code=EXIT_BAD_VALUE)
    found: list[Found] = []
    total = code = 0
    for name, response in _query_members(session, limit):
        if response is None:
            code = EXIT_FAILED
        else:
            total += response.count
            found += [(name, each) for each in response.watchers]
    found.sort(key=lambda each: (-each[1].revisions_behind, -each[1].queued_bytes, each[1].key, each[1].address))
    found = found[:limit] if limit else found
    out = session.out
    if out.form is Format.NATIVE_JSON:
        out.json({"count": total, "watchers": [_as_json(*each) for each in found]})
    elif out.is_pretty:
        _show(found)
    else:
        out.lines(", ".join(_cells(*each)) for each in found)
    if len(found) < total:
        out.note(f"{len(found):,} of {total:,} watchers.")
    elif not total and not code:
        out.note("There are no watchers.")
    return code


def _query_members(session: Session, limit: int) -> list[tuple[str, inspect_pb2.WatchersResponse | None]]:
    """A member knows only its own clients. Failures are reported on stderr. Raises CommandError, PermissionDenied."""
    members = session.call(MEMBER_LIST, rpc_pb2.MemberListRequest(linearizable=True)).members
    request = inspect_pb2.WatchersRequest(limit=min(limit, MAX_LIMIT))
    found: list[tuple[str, inspect_pb2.WatchersResponse | None]] = []
    for member in members:
        if not member.name:
            continue  # it has never started
        try:
            # A single member may be reachable only through --endpoints, for example through a tunnel.
            client = (
                session.client if len(members) == 1 else session.client_of(*endpoints_of_member(member), waits=False)
            )
            found.append((member.name, call(client, WATCHERS, request)))
        except PermissionDenied:
            raise
        except EtcdError as failure:
            if failure.code is Code.UNIMPLEMENTED:
                raise CommandError(NOT_ETCD, HINT) from None
            why = described(failure)
            write_stderr(f"raftkv: cannot list the watchers of {member.name}: {why}\n        {remedy(why)}\n")
            found.append((member.name, None))
    return found


def _watched_keys(watcher: inspect_pb2.Watcher) -> str:
    """The watched key or range. A prefix is shown with a trailing star."""
    key, end = watcher.key, watcher.range_end
    if not end:
        return visible_line(key)
    if end == TO_THE_END:
        return "everything" if key in (b"", TO_THE_END) else f"{visible_line(key)} and all keys after it"
    return f"{visible_line(key)}*" if end == after_prefix(key) else f"{visible_line(key)} to {visible_line(end)}"


def _client_name(watcher: inspect_pb2.Watcher) -> str:
    name, address = watcher.user or watcher.certificate, watcher.address or "unix"
    return f"{visible_line(name)} ({address})" if name else address


def _cells(member: str, watcher: inspect_pb2.Watcher) -> tuple[str, ...]:
    return (
        member,
        _client_name(watcher),
        _watched_keys(watcher),
        str(watcher.revisions_behind),
        str(watcher.queued_bytes),
    )


def _as_json(member: str, watcher: inspect_pb2.Watcher) -> dict[str, Any]:
    return {
        "member": member,
        "address": watcher.address,
        "user": watcher.user or None,
        "certificate": watcher.certificate or None,
        **text("key", watcher.key),
        **text("range_end", watcher.range_end),
        "revisions_behind": watcher.revisions_behind,
        "queued_bytes": watcher.queued_bytes,
    }


def _show(found: list[Found]) -> None:
    from raftkv.cli.output.pretty import Column, table

    if not found:
        return
    columns = (
        Column("CLIENT"),
        Column("WATCHES", "bold"),
        Column("BEHIND", is_number=True),
        Column("QUEUED", is_number=True, is_optional=True),
        Column("MEMBER", is_optional=True),
    )
    rows = [
        (
            _client_name(watcher),
            _watched_keys(watcher).encode(),
            f"{watcher.revisions_behind:,}",
            size(watcher.queued_bytes),
            member,
        )
        for member, watcher in found
    ]
    table(columns, rows)

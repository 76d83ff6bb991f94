"""The start of an import: runs all checks, then writes the journal."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

from raftkv.display.escape import visible_line
from raftkv.display.units import counted
from raftkv.pb import rpc_pb2
from raftkv.tools.migrate import checks
from raftkv.tools.migrate.errors import ImportFailed
from raftkv.tools.migrate.journal import State

if TYPE_CHECKING:
    from raftkv.tools.migrate.journal import Journal
    from raftkv.tools.migrate.leases import Leases
    from raftkv.tools.migrate.side import Side

_MIN_JUMP: Final = 1_000_000_000
"""More revisions than an import can fall behind. It is also the bump that etcd's manual advises for a restore."""


async def begin(
    source: Side,
    target: Side,
    journal: Journal,
    leases: Leases,
    notify: Callable[[str], None],
    *,
    replaces: bool,
    check_protection: Callable[[], Awaitable[None]] | None,
) -> str:
    """Resume an earlier import, or start a new one. `replaces`: existing keys in the target may be deleted.

    Returns the version of the source, or nothing if this user may not ask for it. Raises StartError."""
    of_source = await checks.status_of(source)
    of_target = await checks.status_of(target)
    source_id = of_source.header.cluster_id
    await checks.reject_same_cluster(source, target, source_id, of_target.header.cluster_id)
    if check_protection is not None:
        await check_protection()
    newest = await source.newest()
    state = await _earlier(journal, source_id, source.prefix, newest, replaces=replaces)
    await checks.check_target(target, target.prefix or b"a")
    if state is not None:
        await journal.save(state)
        leases.rename(state.leases)
        await leases.resume(state.copied_to)
        notify("Resuming the earlier import.")
        return of_source.version
    held = await target.count()
    if held and not replaces:
        below = f"below {visible_line(target.prefix)}" if target.prefix else "already"
        raise ImportFailed(
            f"the target holds {counted(held, 'key')} {below}",
            "Choose another prefix with --dest-prefix, or add --replace to delete these keys first",
        )
    if warning := checks.size_warning(of_source, of_target):
        notify(warning)
    renamed = await leases.renamed()
    await journal.save(State(source_id, source.prefix, newest, b"", renamed))
    leases.rename(renamed)
    if held:
        await _clear(target, journal)
    return of_source.version


def is_restored(copied: int, newest: int) -> bool:
    """Whether the source has gone back from the revision that was copied, or has jumped as no writes could make it."""
    return not 0 <= newest - copied < _MIN_JUMP


async def _earlier(journal: Journal, source_id: int, prefix: bytes, newest: int, *, replaces: bool) -> State | None:
    """The state of an earlier run, if this one can resume it."""
    try:
        state = await journal.read()
        if state is None:
            return None
        if (state.source_id, state.source_prefix) == (source_id, prefix):
            if not is_restored(state.revision, newest):
                return state
            why = f"its source was at revision {state.revision:,}, and this one is at {newest:,}"
        else:
            keys = f"the keys below {visible_line(state.source_prefix)}" if state.source_prefix else "all keys"
            why = f"it copies {keys} of the cluster {state.source_id:x}"
    except ValueError as error:
        why = f"its journal cannot be read: {error}"
    if replaces:
        return None
    raise ImportFailed(
        f"another import into the target is not complete: {why}", "Add --replace to delete it and start over"
    )


async def _clear(target: Side, journal: Journal) -> None:
    """Delete all keys but the journal."""
    first, last = target.interval()
    ranges = [(first, journal.key), (journal.key + b"\0", last)]
    requests = [rpc_pb2.DeleteRangeRequest(key=start, range_end=end) for start, end in ranges]
    operations = [rpc_pb2.RequestOp(request_delete_range=each) for each in requests]
    await journal.write(rpc_pb2.TxnRequest(success=operations))

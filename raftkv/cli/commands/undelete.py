"""`raftkv undelete`: restores deleted keys from the history that has not been compacted yet."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Final

from raftkv.cli.commands.requests import batches, interval
from raftkv.cli.commands.revision_times import revision_at
from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_FAILED, CommandError
from raftkv.cli.output.stream import Format
from raftkv.client import Compacted, Key, NotFound, Op, OutcomeUnknown
from raftkv.display.units import counted
from raftkv.tools.remedies import described

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session
    from raftkv.client import Client, KeyValue

MAX_OPERATIONS: Final = 128
"""Per transaction; etcd's default limit."""


@dataclass(slots=True)
class _Tally:
    restored: int = 0
    existing: int = 0
    expired: int = 0
    """Keys that were skipped because their lease no longer exists."""


def undelete(session: Session) -> None:
    args, client, tally = session.args, session.client, _Tally()
    start, end = interval(args, "undelete")
    if args.has("at") == args.has("rev"):
        hint = "Pass --at or --rev, from before the deletion. `raftkv history KEY` shows when a key was deleted"
        raise CommandError("undelete needs one point in time at which the keys existed", hint, EXIT_BAD_ARGUMENTS)
    revision = args["rev"]
    if args.has("rev") and revision <= 0:
        raise CommandError(f"{revision} is not a revision", code=EXIT_BAD_ARGUMENTS)
    # etcd and 0.7.0 list leases without asking a quorum, so they are fetched only after a linearizable read.
    leases = cache(lambda: frozenset(client.leases.list()))
    try:
        if args.has("at"):
            revision = revision_at(session, args["at"])
        for page in client.pages(start=start, end=end or start + b"\0", revision=revision):
            missing = _missing(client, page)
            tally.existing += len(page) - len(missing)
            restorable = [kv for kv in missing if not kv.lease or kv.lease in leases()]
            tally.expired += len(missing) - len(restorable)
            if args["dry-run"]:
                tally.restored += len(restorable)
                continue
            for batch in batches(restorable, MAX_OPERATIONS):
                _restore(client, batch, tally)
    except Compacted:
        point = f"revision {revision}" if revision else "the revision of that time"
        hint = "Recover the keys from a backup: docs/operations/backup.md, 'Bring back deleted keys'"
        done = f" Keys restored so far: {tally.restored:,}." if tally.restored and not args["dry-run"] else ""
        raise CommandError(f"{point} is compacted, so its keys are gone.{done}", hint, EXIT_FAILED) from None
    except OutcomeUnknown as failure:
        hint = f"Run it again with --rev={revision}: it restores only what is still missing"
        raise CommandError(described(failure), hint, EXIT_FAILED) from failure
    if session.out.form is Format.NATIVE_JSON:
        counts = {"put_back": tally.restored, "exist": tally.existing, "leases_ended": tally.expired}
        session.out.json({"revision": revision, **counts})
        return
    outcome = "would be restored" if args["dry-run"] else "restored"
    session.out.line(f"{counted(tally.restored, 'key')} {outcome}, as stored at revision {revision}.")
    if tally.existing:
        session.out.line(f"Keys that exist and were not changed: {tally.existing:,}")
    if tally.expired:
        session.out.line(f"Keys skipped because their leases have expired: {tally.expired:,}")


def _missing(client: Client, old: Sequence[KeyValue]) -> list[KeyValue]:
    """The keys that do not exist now."""
    if not old:
        return []
    found = {kv.key for kv in client.scan(start=old[0].key, end=old[-1].key + b"\0", keys_only=True)}
    return [kv for kv in old if kv.key not in found]


def _restore(client: Client, kvs: Sequence[KeyValue], tally: _Tally) -> None:
    """Skips a key that a client has recreated in the meantime, and one whose lease has just expired."""
    absent = [Key(kv.key).version == 0 for kv in kvs]
    puts = [Op.put(kv.key, kv.value, lease=kv.lease) for kv in kvs]
    try:
        succeeded = client.txn().when(*absent).then(*puts).commit().succeeded
    except NotFound:  # one of the leases has expired
        if len(kvs) == 1:
            tally.expired += 1
            return
        succeeded = False
    if succeeded:
        tally.restored += len(kvs)
    elif len(kvs) == 1:
        tally.existing += 1
    else:
        for kv in kvs:
            _restore(client, [kv], tally)

"""`raftkv undelete`: puts back what was deleted by mistake, as long as the history is not compacted."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from raftkv.cli.commands.requests import interval
from raftkv.cli.commands.revision_times import revision_at
from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_FAILED, CommandError
from raftkv.cli.output.stream import Format
from raftkv.client import Compacted, Key, NotFound, Op, OutcomeUnknown
from raftkv.tools.remedies import described

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session
    from raftkv.client import Client, KeyValue

MAX_OPERATIONS: Final = 128
"""In a transaction, as etcd allows by default."""
MAX_BYTES: Final = 1 << 20
"""Keys and values in a transaction. Members take 1.5 MiB by default. A larger value goes alone."""


@dataclass(slots=True)
class _Tally:
    back: int = 0
    there: int = 0
    ended: int = 0
    """Keys that were left out, because their leases have ended."""


def undelete(session: Session) -> None:
    args, client, tally = session.args, session.client, _Tally()
    start, end = interval(args, "undelete")
    if args.has("at") == args.has("rev"):
        hint = "Give --at or --rev, from before the deletion. `raftkv history KEY` shows when a key was deleted"
        raise CommandError("undelete needs one moment at which the keys were there", hint, EXIT_BAD_ARGUMENTS)
    revision = args["rev"]
    if args.has("rev") and revision <= 0:
        raise CommandError(f"{revision} is not a revision", code=EXIT_BAD_ARGUMENTS)
    try:
        if args.has("at"):
            revision = revision_at(session, args["at"])
        leases = frozenset(client.leases.list())
        for page in client.pages(start=start, end=end or start + b"\0", revision=revision):
            missing = _missing(client, page)
            tally.there += len(page) - len(missing)
            kept = [kv for kv in missing if not kv.lease or kv.lease in leases]
            tally.ended += len(missing) - len(kept)
            if args["dry-run"]:
                tally.back += len(kept)
                continue
            for part in _parts(kept):
                _put_back(client, part, tally)
    except Compacted:
        moment = f"revision {revision}" if revision else "the revision of that time"
        hint = "Take the keys from a backup: docs/operations/backup.md, 'Bring back deleted keys'"
        done = f" Keys put back before: {tally.back:,}." if tally.back and not args["dry-run"] else ""
        raise CommandError(f"{moment} is compacted, so its keys are gone.{done}", hint, EXIT_FAILED) from None
    except OutcomeUnknown as failure:
        hint = f"Run it again with --rev={revision}: it puts back only what is still missing"
        raise CommandError(described(failure), hint, EXIT_FAILED) from failure
    if session.out.form is Format.NATIVE_JSON:
        counts = {"put_back": tally.back, "exist": tally.there, "leases_ended": tally.ended}
        session.out.json({"revision": revision, **counts})
        return
    verb = "would be put back" if args["dry-run"] else "put back"
    keys = "1 key" if tally.back == 1 else f"{tally.back:,} keys"
    session.out.line(f"{keys} {verb}, as stored at revision {revision}.")
    if tally.there:
        session.out.line(f"Keys that exist, and were not changed: {tally.there:,}")
    if tally.ended:
        session.out.line(f"Keys left out, because their leases have ended: {tally.ended:,}")


def _missing(client: Client, old: Sequence[KeyValue]) -> list[KeyValue]:
    """Those that do not exist now."""
    if not old:
        return []
    found = {kv.key for kv in client.scan(start=old[0].key, end=old[-1].key + b"\0", keys_only=True)}
    return [kv for kv in old if kv.key not in found]


def _parts(kvs: Iterable[KeyValue]) -> Iterator[list[KeyValue]]:
    part: list[KeyValue] = []
    size_bytes = 0
    for kv in kvs:
        more_bytes = len(kv.key) + len(kv.value)
        if part and (len(part) == MAX_OPERATIONS or size_bytes + more_bytes > MAX_BYTES):
            yield part
            part, size_bytes = [], 0
        part.append(kv)
        size_bytes += more_bytes
    if part:
        yield part


def _put_back(client: Client, kvs: Sequence[KeyValue], tally: _Tally) -> None:
    """A key that a client has made anew in the meantime stays as it is, and so does one whose lease has just ended."""
    absent = [Key(kv.key).version == 0 for kv in kvs]
    puts = [Op.put(kv.key, kv.value, lease=kv.lease) for kv in kvs]
    try:
        is_done = client.txn().when(*absent).then(*puts).commit().succeeded
    except NotFound:  # a lease
        if len(kvs) == 1:
            tally.ended += 1
            return
        is_done = False
    if is_done:
        tally.back += len(kvs)
    elif len(kvs) == 1:
        tally.there += 1
    else:
        for kv in kvs:
            _put_back(client, [kv], tally)

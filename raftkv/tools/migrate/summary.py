"""The final report of an import: what was copied, what was not, and what to do next."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from raftkv.display.escape import visible_line
from raftkv.display.units import counted
from raftkv.tools.migrate.errors import EXIT_STILL_WRITTEN

if TYPE_CHECKING:
    from raftkv.tools.migrate.migration import Result
    from raftkv.tools.migrate.side import Side


def exit_code(result: Result) -> int:
    return EXIT_STILL_WRITTEN if result.late_keys else 0


def as_json(result: Result) -> dict[str, Any]:
    accounts = result.accounts
    return {
        "phase": "end",
        "equal": True,
        "complete": not result.late_keys,
        "keys": result.keys,
        "leases": result.leases,
        "source_revision": result.equal_at.source,
        "target_revision": result.equal_at.target,
        "late_puts": result.late_keys,  # scripts depend on this name
        "new_users": list(result.new_users or ()),
        "source_users": None if accounts is None else list(accounts.users),
        "source_roles": None if accounts is None else list(accounts.roles),
    }


def lines(result: Result, source: Side, target: Side) -> Iterator[str]:
    revision = f"revision {result.equal_at.source:,}"
    held = f"{counted(result.keys, 'key')}, {counted(result.leases, 'lease')}"
    yield f"Source and target are equal at {revision} of the source: {held}."
    yield "All keys, values and leases were compared."
    yield ""
    if result.late_keys:
        yield (
            "NOT COMPLETE: clients are still writing to the source. "
            f"{counted(result.late_keys, 'key')} changed after that."
        )
        yield "Stop these clients, then run the same command again: it resumes from here."
        yield f"If the copy was all you wanted, finish the import with: raftkv del {_shown(target.reserved)}"
        return
    yield "Not carried over:"
    yield "- History: the target has the newest value of each key. Key versions restart at 1."
    yield f"- Revisions: the source was at {result.equal_at.source:,}, the target is at {result.equal_at.target:,}."
    yield from _about_revisions(result)
    yield from _about_users(result)
    yield ""
    yield "Next:"
    yield f"  export ETCDCTL_ENDPOINTS={shlex.quote(','.join(target.client.endpoints))}"
    yield "  raftkv endpoint health"
    yield "Then start your clients with these endpoints, and stop the members of the source when all have moved."


def _about_revisions(result: Result) -> Iterator[str]:
    if result.equal_at.target <= result.equal_at.source:
        yield "  Clients that remember a revision, such as Kubernetes controllers, must be restarted."


def _about_users(result: Result) -> Iterator[str]:
    accounts = result.accounts
    if accounts is None:
        yield "- Users and roles: --from-user is not allowed to read them."
        return
    if not accounts.users and not accounts.roles:
        return
    if result.new_users is None:
        yield f"- {accounts.text}. Create them with `raftkv role add` and `raftkv user add`."
        return
    if not result.new_users:
        yield "- Users: the target has all of these names already, and they were not changed."
        return
    yield "- Passwords: the API does not expose them. Set new ones:"
    for user in result.new_users:
        yield f"    raftkv user passwd {_shown(user.encode())}"
    if accounts.has_auth:
        yield "  Unless authentication is on in the target already: raftkv auth enable"


def _shown(word: bytes) -> str:
    return shlex.quote(visible_line(word))

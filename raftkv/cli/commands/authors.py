"""Finds the clients that changed a key, in the files of --audit-log or else in the members' audit logs."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Final

from raftkv.api.audit.search import Author, Search
from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, CommandError
from raftkv.cli.framework.session import call
from raftkv.cli.output.stdio import write_stderr
from raftkv.client import EtcdError
from raftkv.client._methods import AUTHORS
from raftkv.pb import inspect_pb2

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

MAX_REVISIONS: Final = 1000
"""The most revisions that members look up in one request."""
TIMEOUT_S: Final = 30.0


def authors(session: Session, key: bytes, deleted: Mapping[int, bool]) -> dict[int, Author]:
    """By revision. `deleted`: the wanted revisions, and whether the key was deleted there. Raises CommandError."""
    files = session.flag("audit-log")
    return in_files(files, key, deleted) if files else _of_members(session, key, deleted)


def in_files(files: Iterable[str], key: bytes, deleted: Mapping[int, bool]) -> dict[int, Author]:
    """A member logs only its own clients, so there may be one file per member."""
    search = Search(key, deleted)
    for name in files:
        search.bad_lines = 0
        try:
            search.read(name)
        except (OSError, EOFError) as failure:
            why = getattr(failure, "strerror", None) or str(failure)
            hint = "Specify a file that a member writes with --audit-log=FILE"
            raise CommandError(f"--audit-log: cannot read {name}: {why}", hint, EXIT_BAD_ARGUMENTS) from None
        if search.bad_lines:
            write_stderr(f"raftkv: {name} has {search.bad_lines} lines that are not audit records\n")
    return search.found


def _of_members(session: Session, key: bytes, deleted: Mapping[int, bool]) -> dict[int, Author]:
    """Empty if the server has no audit log or denies this user: the history is still useful without authors."""
    revisions = list(deleted)[-MAX_REVISIONS:]
    if not revisions:
        return {}
    request = inspect_pb2.AuthorsRequest(
        key=key, revisions=revisions, deletions=[revision for revision in revisions if deleted[revision]]
    )
    try:
        found = call(session.client.with_timeout(TIMEOUT_S), AUTHORS, request)
    except EtcdError:
        return {}
    for error in found.errors:
        write_stderr(f"raftkv: a member's audit log is unavailable. {error}\n")
    return {
        each.revision: Author(each.time, each.method, each.user, each.certificate, each.address)
        for each in found.authors
    }

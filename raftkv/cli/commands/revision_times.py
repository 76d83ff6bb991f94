"""Resolves the time of --at to a revision."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from raftkv.cli.framework.failures import EXIT_BAD_VALUE, EXIT_FAILED, CommandError
from raftkv.cli.output.stdio import write_stderr
from raftkv.cli.output.stream import Format
from raftkv.cli.output.timestamps import format_time, parse_time
from raftkv.client import Code, EtcdError
from raftkv.client._methods import REVISION_AT
from raftkv.pb import history_pb2

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

NOT_ETCD: Final = "this server is etcd, which does not record when revisions were written"


def revision_at(session: Session, text: str) -> int:
    """Also reports the revision and its time on stderr. Raises CommandError, EtcdError."""
    try:
        wanted = parse_time(text, datetime.now(UTC))
    except ValueError as why:
        raise CommandError(f"--at: {why}", code=EXIT_BAD_VALUE) from None
    try:
        found = session.call(REVISION_AT, history_pb2.RevisionAtRequest(time=int(wanted.timestamp())))
    except EtcdError as failure:
        if failure.code is Code.UNIMPLEMENTED:
            raise CommandError(NOT_ETCD, "Use a revision instead: --rev", EXIT_FAILED) from None
        raise
    if session.out.form in (Format.PRETTY, Format.SIMPLE):
        written = f", written {format_time(datetime.fromtimestamp(found.time, UTC))}" if found.time else ""
        write_stderr(f"At {format_time(wanted)} the newest revision was {found.revision}{written}.\n")
    return found.revision

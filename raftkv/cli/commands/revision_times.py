"""Asks the cluster which revision belongs to a time that a user wrote."""

from __future__ import annotations

import sys
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from raftkv.cli.framework.failures import EXIT_BAD_VALUE, EXIT_FAILED, CommandError
from raftkv.cli.output.stream import Format
from raftkv.cli.output.timestamps import moment, shown
from raftkv.client import Code, EtcdError
from raftkv.client._methods import REVISION_AT
from raftkv.pb import history_pb2

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

NOT_ETCD: Final = "this server is etcd or an earlier raftkv, which do not know when revisions were written"


def revision_at(session: Session, text: str) -> int:
    """Says on stderr which revision it is, and when that was written. Raises CommandError, EtcdError."""
    try:
        wanted = moment(text, datetime.now(UTC))
    except ValueError as why:
        raise CommandError(f"--at: {why}", code=EXIT_BAD_VALUE) from None
    try:
        found = session.call(REVISION_AT, history_pb2.RevisionAtRequest(time=int(wanted.timestamp())))
    except EtcdError as failure:
        if failure.code is Code.UNIMPLEMENTED:
            raise CommandError(NOT_ETCD, "Name a revision instead: --rev", EXIT_FAILED) from None
        raise
    if session.out.form in (Format.PRETTY, Format.SIMPLE):
        written = f", written {shown(datetime.fromtimestamp(found.time, UTC))}" if found.time else ""
        sys.stderr.write(f"At {shown(wanted)} the newest revision was {found.revision}{written}.\n")
    return found.revision

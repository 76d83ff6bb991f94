"""`raftkv rebuild`: replaces the store of a stopped member. `raftkv.tools.snapshot.rebuild` does the work."""

from __future__ import annotations

from typing import TYPE_CHECKING

import uvloop

from raftkv.cli.framework.connection import tls_for
from raftkv.cli.framework.flags import see_help
from raftkv.cli.framework.progress import progress_bar
from raftkv.cli.output.stdio import write_stdout
from raftkv.config.urls import Url
from raftkv.errors import UsageError
from raftkv.system.member_paths import MemberPaths
from raftkv.tools.snapshot.rebuild import rebuild

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session
    from raftkv.server.repair.rebuild import Rebuilt


def run(session: Session) -> None:
    """Raises StartError."""
    args = session.args
    missing = [f"--{name}" for name in ("data-dir", "from") if not args[name]]
    if missing:
        raise UsageError(f"{' and '.join(missing)} must be given", see_help("rebuild"))
    url = _peer_url(args["from"])
    tls = tls_for(url, args)
    wal_dir = args["wal-dir"] or MemberPaths(args["data-dir"]).default_wal
    with progress_bar(args, "fetching a snapshot") as progress:
        rebuilt = uvloop.run(rebuild(args["data-dir"], wal_dir, str(url), progress, tls))
    write_stdout(_report(rebuilt))


def _peer_url(text: str) -> Url:
    """Raises UsageError."""
    try:
        return Url.parse(text.rstrip("/"))
    except ValueError as error:
        raise UsageError(f"--from: {error}") from None


def _report(rebuilt: Rebuilt) -> str:
    replay = rebuilt.last.index - rebuilt.snapshot.index
    log = "Its log was kept."
    if rebuilt.wal_replaced:
        log = f"Its WAL could not be kept; a new one starts after entry {rebuilt.snapshot.index}."
    elif rebuilt.log_restarted:
        log = f"Its log now starts after entry {rebuilt.snapshot.index}."
    elif replay:
        log = f"Its log was kept; the next start applies {replay} more entr{'y' if replay == 1 else 'ies'} from it."
    return (
        f"Member {rebuilt.member_id:x} has the store of {rebuilt.peer_name} as of entry {rebuilt.snapshot.index}, "
        f"{rebuilt.size_bytes:,} bytes. {log}\n"
        "Start it now. If the cluster has raised CORRUPT, clear the alarm once it is running: raftkv alarm disarm\n"
    )

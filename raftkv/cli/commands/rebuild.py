"""`raftkv rebuild`: repairs a member whose store is wrong. Owns the command; the server package does the work."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from raftkv.cli.arguments import Parser
from raftkv.cli.framework.program import EXIT_OK
from raftkv.cli.output.progress import progress_bar
from raftkv.cli.tls import add_tls_flags, tls_for
from raftkv.config.urls import Url
from raftkv.errors import UsageError

if TYPE_CHECKING:
    from raftkv.tools.snapshot.rebuild import Rebuilt

_DESCRIPTION = """\
Replaces the store of a stopped member by a copy of another member's store.

Use it if the member stopped because its state differs from that of the others (its log says so, and the cluster raises
the alarm CORRUPT), or if its store is damaged but its log is not. The member keeps its log, its vote and its identity,
so it breaks no promise to the others. It gets entries newer than the copy from its log and from the other members. If
the command is interrupted, run it again.

Afterwards start the member as usual, and clear the alarm with `raftkv alarm disarm`.
"""


def make_parser() -> Parser:
    parser = Parser(prog="raftkv rebuild", description=_DESCRIPTION)
    parser.add_argument("--data-dir", type=Path, metavar="DIR", help="the member's data directory")
    parser.add_argument(
        "--wal-dir", type=Path, metavar="DIR", help="the member's log directory, if it is started with --wal-dir"
    )
    parser.add_argument(
        "--from", dest="source", metavar="URL", help="peer URL of another member, such as http://10.0.0.2:2380"
    )
    add_tls_flags(parser)
    return parser


def usage() -> str:
    return make_parser().format_help()


def run(argv: Sequence[str]) -> int:
    """Blocks until the store is replaced. Raises StartError."""
    parser = make_parser()
    arguments = parser.read(argv)
    if arguments is None:
        return EXIT_OK
    missing = [flag for flag, value in (("--data-dir", arguments.data_dir), ("--from", arguments.source)) if not value]
    if missing:
        parser.error(f"{' and '.join(missing)} must be given")
    url = _peer_url(arguments.source)
    tls = tls_for(url, arguments)
    wal_dir = arguments.wal_dir or arguments.data_dir / "member" / "wal"
    # Imported late: --help must not load a server.
    import uvloop

    from raftkv.tools.snapshot.rebuild import rebuild

    with progress_bar("fetching the store") as progress, asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        rebuilt = runner.run(rebuild(arguments.data_dir, wal_dir, str(url), progress, tls))
    sys.stdout.write(_report(rebuilt))
    return EXIT_OK


def _peer_url(text: str) -> Url:
    """Raises UsageError."""
    try:
        return Url.parse(text.rstrip("/"))
    except ValueError as error:
        raise UsageError(f"--from: {error}") from None


def _report(rebuilt: Rebuilt) -> str:
    replay = rebuilt.last.index - rebuilt.copy.index
    log = "Its log was kept."
    if rebuilt.log_restarted:
        log = f"Its log starts again after entry {rebuilt.copy.index}."
    elif replay:
        log = f"Its log was kept; the next start applies {replay} more entr{'y' if replay == 1 else 'ies'} from it."
    return (
        f"Member {rebuilt.member_id:x} has the store of {rebuilt.peer_name} as of entry {rebuilt.copy.index}, "
        f"{rebuilt.size_bytes:,} bytes. {log}\n"
        "Start it now. If the cluster has raised CORRUPT, clear the alarm once it is running: raftkv alarm disarm\n"
    )

"""`raftkv import`. `raftkv.tools.migrate` does the work."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from functools import partial
from typing import TYPE_CHECKING

from raftkv.cli.commands.other_cluster import new_prefix_of, other_client_arguments
from raftkv.cli.framework.connection import Password, client_arguments, follow_password_file, login_with_file
from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, CommandError, failing_on_closed_output
from raftkv.cli.framework.program import EXIT_INTERRUPTED
from raftkv.cli.output.import_progress import display_for, show
from raftkv.cli.output.stdio import write_stderr
from raftkv.cli.output.stream import Format
from raftkv.client import AsyncClient
from raftkv.tools.migrate import summary
from raftkv.tools.migrate.errors import RESUME_HINT, first_of
from raftkv.tools.migrate.migration import Migration, Options
from raftkv.tools.migrate.progress import Progress
from raftkv.tools.migrate.protection import require_protected_target
from raftkv.tools.migrate.side import Side

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session
    from raftkv.tools.migrate.migration import Result

FROM_PASSWORD = "RAFTKV_FROM_PASSWORD"  # the name of a variable


def import_cluster(session: Session) -> int:
    session.no_arguments()
    if not session.flag("from"):
        raise CommandError("--from is missing: the members of the cluster to copy", "", EXIT_BAD_ARGUMENTS)
    if session.flag("max-txn-ops") < 2:
        raise CommandError("--max-txn-ops must be 2 or more: one change, and the journal", code=EXIT_BAD_ARGUMENTS)
    prefix = os.fsencode(session.flag("prefix"))
    new_prefix = new_prefix_of(session)
    verify = not session.flag("from-insecure-skip-tls-verify")
    password = _from_password(session)
    from_arguments = other_client_arguments(session, "from", session.flag("from"), password, verify=verify)
    to_arguments = client_arguments(session.args, session.endpoints, login_with_file(session.args))
    check = partial(require_protected_target, from_arguments, to_arguments)
    options = Options(
        replaces=session.flag("replace"),
        until_synced=session.flag("until-synced"),
        copies_users=session.flag("users"),
        max_operations=session.flag("max-txn-ops"),
        is_interactive=sys.stdin.isatty(),
        check_protection=None if session.flag("allow-unprotected") else check,
    )
    try:
        source = Side("source", AsyncClient(**from_arguments), prefix)
        target = Side("target", AsyncClient(**to_arguments), new_prefix)
    except ValueError as error:
        raise CommandError(str(error), code=EXIT_BAD_ARGUMENTS) from None
    with failing_on_closed_output(RESUME_HINT):
        return asyncio.run(_run(session, source, target, options))


def _from_password(session: Session) -> Password | None:
    file = session.flag("from-password-file")
    return follow_password_file(file) if file else session.flag("from-password") or os.environ.get(FROM_PASSWORD)


async def _run(session: Session, source: Side, target: Side, options: Options) -> int:
    progress = Progress()
    display = display_for(session.out)
    migration = Migration(source, target, options, progress, display.say)
    work = asyncio.create_task(migration.run())
    shown = asyncio.create_task(show(display, progress, (source, target)))
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, work.cancel)
    if options.is_interactive:
        loop.add_reader(sys.stdin, _on_line, migration)
    try:
        result = await work
    except asyncio.CancelledError:
        display.close()
        write_stderr(f"raftkv: stopped. {RESUME_HINT}\n")
        return EXIT_INTERRUPTED
    except BaseExceptionGroup as failures:
        raise first_of(failures) from None
    finally:
        shown.cancel()
        display.close()
        await source.client.close()
        await target.client.close()
    _print(session, result, source, target)
    return summary.exit_code(result)


def _on_line(migration: Migration) -> None:
    """Enter was pressed."""
    sys.stdin.readline()
    migration.should_finish.set()


def _print(session: Session, result: Result, source: Side, target: Side) -> None:
    if session.out.form is Format.NATIVE_JSON:
        session.out.json(summary.as_json(result))
    else:
        session.out.lines(summary.lines(result, source, target))

"""`raftkv backup`: continuous backups and point-in-time recovery. `raftkv.tools.backup` does the work."""

from __future__ import annotations

import asyncio
import json
import os
import shlex
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftkv.cli.commands.encryption import identities_of, recipients_of
from raftkv.cli.commands.snapshot import new_member, restore_from
from raftkv.cli.commands.tables.backups import RESTORE_FLAGS
from raftkv.cli.framework.connection import (
    Login,
    Password,
    client_arguments,
    endpoints_of,
    follow_password_file,
    warn_about_env_file,
    with_environment,
)
from raftkv.cli.framework.failures import translating_storage_errors
from raftkv.cli.framework.progress import progress_bar
from raftkv.cli.output.stdio import say, write_stderr, write_stdout
from raftkv.cli.output.timestamps import format_time, parse_time
from raftkv.errors import StartError, UsageError
from raftkv.storage.encryption import Recipients
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import is_directory, is_file

if TYPE_CHECKING:
    from raftkv.cli.framework.flags import ParsedArgs
    from raftkv.cli.framework.session import Session
    from raftkv.client import AsyncClient
    from raftkv.tools.backup.catalog import Generation
    from raftkv.tools.backup.replay import RestorePoint
    from raftkv.tools.backup.targets import Target

_STDOUT: Final = "-"
_MAX_THREADS: Final = 16
"""More than the service has tasks, so that a log file never waits for a thread. The default can be as low as 5."""
_PASSWORD_HINT: Final = "Put it in ETCDCTL_PASSWORD or --password-file"


# --- run --------------------------------------------------------------------------------------------------------------


def run(session: Session) -> None:
    from raftkv.config.model import LogConfig
    from raftkv.observability.logging import setup
    from raftkv.system.garbage import unmap_large_blocks
    from raftkv.system.scratch import remove_on_signal
    from raftkv.tools.backup.drill import run_drills
    from raftkv.tools.backup.health import Health, serving_health
    from raftkv.tools.backup.service import Schedule, Service
    from raftkv.tools.backup.targets import open_target

    args = session.args
    if args["once"] and args["verify-every"]:
        raise UsageError(
            "--verify-every needs a service that keeps running", "After --once, run `backup verify --full`"
        )
    recipients = recipients_of(args)
    _check_drill_keys(args, recipients)
    target, health = open_target(args.positional[0]), Health()
    schedule = Schedule(args["every"], args["base-every"], args["keep"])
    health.verify_every_s = args["verify-every"] or 0
    drills = (
        partial(run_drills, args.positional[0], health, args["work-dir"], args["identity"])
        if args["verify-every"]
        else None
    )
    handlers = setup.setup(LogConfig(level="info", format="auto", outputs=("stderr",), rotation=None))
    server = serving_health(health, args["listen-metrics"]) if args["listen-metrics"] else nullcontext()
    remove_on_signal()
    unmap_large_blocks()

    async def work() -> None:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(_MAX_THREADS))
        async with server, _client(args) as client:
            service = Service(client, target, schedule, health, args["work-dir"], recipients)
            await service.run(once=args["once"], drills=drills)

    try:
        asyncio.run(work())
    finally:
        setup.teardown(handlers)
    say(f"The backup in {target} has everything up to revision {health.revision}.")
    if health.has_unchecked_base:
        say("Its snapshot could not be read back. Allow that, or no old file will expire.")


def _check_drill_keys(args: ParsedArgs, recipients: Recipients) -> None:
    """Fail now rather than at the first scheduled verification. Raises StartError."""
    if args["identity"] and not args["verify-every"]:
        raise UsageError("--identity is only for --verify-every", "Omit it: the service needs no private key")
    if recipients and args["verify-every"] and not args["identity"]:
        raise UsageError(
            "--verify-every restores the backup, so with --encrypt-to it needs --identity",
            "To keep the private key off this machine, run `backup verify --full` on another one",
        )
    identities = identities_of(args)
    for file in identities.files:
        if not is_file(Path(file)):
            raise UsageError(
                f"each verification reads --identity again, so {file} cannot be used", "Specify a regular file"
            )
    if recipients and args["verify-every"]:
        with translating_storage_errors("cannot verify"):
            identities.require(recipients, "the backup")


def _client(flags: ParsedArgs) -> AsyncClient:
    """Raises StartError."""
    from raftkv.client import AsyncClient

    if ":" in flags["user"] or flags["password"]:
        name = "--password" if flags["password"] else "--user"
        raise UsageError(f"{name}: every user of this machine could read the password", _PASSWORD_HINT)
    if flags["auth-jwt-token"]:
        raise UsageError("--auth-jwt-token: every user of this machine could read it", "Set ETCDCTL_AUTH_JWT_TOKEN")
    args = with_environment(flags, os.environ)
    warn_about_env_file()  # a service retries instead of failing
    try:
        return AsyncClient(**client_arguments(args, endpoints_of(args), _login(args)))
    except ValueError as why:
        raise UsageError(str(why)) from None


def _login(args: ParsedArgs) -> Login:
    """Never prompts, because a service has no terminal. Raises StartError."""
    name, colon, own_password = args["user"].partition(":")
    password: Password = own_password if colon else args["password"]
    if args.has("password-file"):
        password = follow_password_file(args["password-file"])
        if not name:
            write_stderr("raftkv: --password-file has no effect without --user\n")
    login = Login(name, password) if name else Login(None, None)
    if name and not login.current_password():
        raise UsageError("--user: the password is missing", _PASSWORD_HINT)
    return login


# --- list and verify --------------------------------------------------------------------------------------------------


def _catalog(args: ParsedArgs) -> tuple[Target, list[Generation]]:
    from raftkv.tools.backup.catalog import read_restorable
    from raftkv.tools.backup.targets import open_target

    target = open_target(args.positional[0])
    return target, read_restorable(target)


def time_text(seconds: int) -> str:
    return format_time(datetime.fromtimestamp(seconds, UTC)) if seconds else "unknown"


def _left_behind(target: Target, generations: list[Generation]) -> list[str]:
    """A paragraph for each last state but the newest, with the commands that restore and remove it."""
    from raftkv.tools.backup.catalog import last_states

    ends, place, paragraphs = last_states(generations), shlex.quote(str(target)), []
    for end in ends[:-1]:
        others = {each.name for each in ends if each is not end}
        only_its = [each for each in generations if end.name in each.continued_by and not each.continued_by & others]
        flags = " ".join(f"--history={each.name}" for each in (*only_its, end))
        asks = "asks" if all(each.is_traced for each in ends) else "checks that, and may ask"
        paragraphs.append(
            f"No later history is known to continue {end.name}, so it never expires, and `restore` {asks} for "
            "--history. The cluster may have been emptied or restored since.\n"
            f"To restore it: raftkv backup restore {place} --history={end.name} --snapshot=FILE\n"
            f"Once you no longer need its data: raftkv backup remove {place} {flags}"
        )
    return paragraphs


def list_ranges(session: Session) -> None:
    from raftkv.tools.backup.catalog import last_states

    args = session.args
    target, generations = _catalog(args)
    ends = {each.name for each in last_states(generations)}
    for generation in generations:
        for error in (*(each.error for each in generation.corrupt), generation.lost_later):
            if error is not None:
                write_stderr(f"raftkv: {error.text}\n")
        if generation.has_gap:
            write_stderr(f"raftkv: {generation.name} has a gap in its log, so some points in time cannot be restored\n")
        if generation.is_format_1:
            write_stderr(
                f"raftkv: an older release wrote {generation.name}: check that it restores with `backup verify`\n"
            )
    spans = [(each, span) for each in generations for span in each.spans()]
    if args["output"] == "json":
        rows = [
            {
                "history": each.name,
                "from_revision": span.bases[0].revision,
                "from_time": span.bases[0].made_s,
                "to_revision": span.revision,
                "to_time": span.complete_s,
                "is_last_state": each.name in ends,
                "copies": [{key: it for key, it in base._asdict().items() if key != "terms"} for base in span.bases],
                "log_files": len(each.logs),
            }
            for each, span in spans
        ]
        say(json.dumps(rows))
        return
    if not spans:
        say(f"{target} has no complete backup.")
    for each, span in spans:
        first, history = span.bases[0], f", history {each.name}" if len(generations) > 1 else ""
        times = f"from {time_text(first.made_s)} to {time_text(span.complete_s)} or later"
        say(f"revisions {first.revision} to {span.revision}, {times}{history}")
    for paragraph in _left_behind(target, generations):
        write_stderr(f"{paragraph}\n")


def verify(session: Session) -> None:
    from raftkv.system.scratch import remove_on_signal
    from raftkv.tools.backup.catalog import last_states
    from raftkv.tools.backup.tracing import trace
    from raftkv.tools.backup.verify import verify as verify_backup

    args = session.args
    identities = identities_of(args)
    target, generations = _catalog(args)
    if not generations:
        raise StartError(f"{target} has no complete backup", "Start one: raftkv backup run")
    age_s = time.time() - generations[-1].complete_s  # before the work: a large backup takes longer than --max-age
    remove_on_signal()
    with (
        translating_storage_errors(f"cannot restore from {target} in scratch space"),
        progress_bar(args, "verifying", of_bytes=False) as progress,
    ):
        verified = verify_backup(
            target, generations, progress, full=args["full"], work_dir=args["work-dir"], identities=identities
        )
    if args["full"] and not verified.restored:
        raise StartError("every snapshot expired before it was restored", "Try again, or raise the service's --keep")
    say(f"{verified.files} files with {verified.size_bytes:,} bytes are intact and form an unbroken chain.")
    if not identities.files and any(base.recipients for each in generations for base in each.bases):
        say("They are encrypted, and no key was checked. To check that yours can restore them, pass --identity.")
    if verified.restored:
        say(f"Restored {verified.restored} of the snapshots and replayed the log after them: the state hashes match.")
    trace(target, generations, args["work-dir"], identities)
    for paragraph in _left_behind(target, generations):
        say(paragraph)
    # Untraced ones do not count: most likely only a gap separates them, which cannot be shown without their key.
    ends = [each for each in last_states(generations) if each.is_traced]
    if args["max-age"] is not None and len(ends) > 1:
        raise StartError(
            f"the backup has {len(ends)} last states, so the age of the newest says nothing about your data",
            "If the cluster has lost its data, restore it. Then remove the other histories, or move them elsewhere",
        )
    if args["max-age"] is not None and age_s > args["max-age"]:
        raise StartError(f"the backup is {age_s:.0f} s old", "Check the logs of `raftkv backup run`")
    if args["max-age"] is not None and age_s < -args["max-age"]:
        raise StartError(
            f"the latest point of the backup is {-age_s:.0f} s in the future, so its age is not known",
            "A clock is or was wrong: on this machine, on a member, or on the host of `raftkv backup run`",
        )


# --- remove -----------------------------------------------------------------------------------------------------------


def remove(session: Session) -> None:
    from raftkv.tools.backup.expiry import remove as remove_histories
    from raftkv.tools.backup.targets import open_target

    args = session.args
    if not args["history"]:
        raise UsageError("--history is missing", "`raftkv backup list` prints the histories that never expire")
    files = remove_histories(open_target(args.positional[0]), args["history"])
    say(f"Removed {', '.join(dict.fromkeys(args['history']))}: {files:,} files.")


# --- restore ----------------------------------------------------------------------------------------------------------


def restore_point(text: str | None) -> RestorePoint:
    from raftkv.tools.backup.replay import RestorePoint

    if text is None:
        return RestorePoint()
    try:
        if text.isascii() and text.isdigit():
            return RestorePoint(revision=int(text))
        return RestorePoint(time_s=int(parse_time(text, datetime.now(UTC)).timestamp()))
    except ValueError as why:
        raise UsageError(f"--to: {why}") from None


def restore(session: Session) -> None:
    from raftkv.system.scratch import remove_on_signal, scratch_directory
    from raftkv.tools.backup.choice import choose
    from raftkv.tools.backup.replay import make_snapshot

    args = session.args
    wanted = restore_point(args.values.get("to"))
    # Reject invalid flags before the slow work starts.
    identities, recipients = identities_of(args), recipients_of(args)
    if recipients and not args.has("snapshot"):
        raise UsageError("--encrypt-to is only for --snapshot", "A data directory cannot be encrypted")
    member = new_member(args) if not args.has("snapshot") else None
    has_others = member is not None and len(member.initial_cluster) > 1
    if has_others and not args.has("to"):
        raise _may_grow(args)
    is_piped = args["snapshot"] == _STDOUT
    if is_piped and sys.stdout.isatty():
        raise UsageError("--snapshot=-: standard output is a terminal", "Redirect it, or specify a file")
    if member is None:
        _warn_of_member_flags(args)
    target, generations = _catalog(args)
    remove_on_signal()
    file = None if member is not None or is_piped else Path(args["snapshot"])
    # Inside a data directory that exists: it may be a volume, and the only place with disk space or write access.
    output = file if member is None else MemberPaths(member.data_dir).member
    with (
        translating_storage_errors(f"cannot restore from {target}"),
        scratch_directory("restore", output and scratch_parent(output)) as scratch,
    ):
        path = file if file and not recipients else scratch / "snapshot.db"
        chosen = choose(target, generations, args.values.get("history"), wanted, scratch, identities, time_text)
        with progress_bar(args, "replaying", of_bytes=False) as progress:
            made = make_snapshot(target, chosen, wanted, path, progress, identities)
        if has_others and not made.is_final:
            raise _may_grow(args)
        if is_piped or recipients:
            _copy_snapshot(path, file or sys.stdout.fileno(), recipients)
        history = made.history if len(generations) > 1 else ""
        details = (f", written {time_text(made.time_s)}" if made.time_s else "") + (
            history and f", of history {history}"
        )
        write = write_stderr if is_piped else write_stdout
        write(f"Revision {made.revision}{details}. {made.entries:,} log entries were applied.\n")
        if member is not None:
            restore_from(args, path, f"with --to={_absolute(wanted)}{history and f' --history={history}'}")


def _copy_snapshot(path: Path, destination: Path | int, recipients: Recipients) -> None:
    from raftkv.storage.backend.snapshot.snapshot_file import SnapshotWriter, file_chunks

    writer = SnapshotWriter(destination, recipients)
    try:
        for chunk in file_chunks(path):
            writer.write(chunk)
        writer.finish()
    finally:
        writer.discard()


def _warn_of_member_flags(args: ParsedArgs) -> None:
    """--snapshot does not create a member."""
    unused = [f"--{flag.name}" for flag in RESTORE_FLAGS if args.has(flag.name)]
    if unused:
        write_stderr(
            f"raftkv: --snapshot only writes the file. When you restore members from it, give {' and '.join(unused)} "
            "to `raftkv snapshot restore`\n"
        )


def _may_grow(args: ParsedArgs) -> StartError:
    to = "" if not args.has("to") else f" --to={shlex.quote(args['to'])}"
    to += "" if not args.has("history") else f" --history={shlex.quote(args['history'])}"
    return StartError(
        "the backup may still grow at that point in time, and members with different states reject each other",
        f"Write it to one file: raftkv backup restore {shlex.quote(args.positional[0])}{to} --snapshot=FILE. Then "
        "restore all members from that file: raftkv snapshot restore FILE",
    )


def _absolute(wanted: RestorePoint) -> str:
    """An absolute value for --to. A time is not replaced by its revision, at which users and leases may differ."""
    if wanted.time_s is None:
        return str(wanted.revision)
    return datetime.fromtimestamp(wanted.time_s, UTC).astimezone().isoformat()


def scratch_parent(path: Path) -> Path | None:
    """The nearest existing parent, which should have space for a whole store. None, which means the temporary
    directory, if that is not writable."""
    directory = next(each for each in path.absolute().parents if is_directory(each))
    return directory if os.access(directory, os.W_OK | os.X_OK) else None

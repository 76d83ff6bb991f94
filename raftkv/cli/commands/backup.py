"""`raftkv backup`: scheduled backups. Owns the commands and their output; raftkv.tools.backup does the work."""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import shlex
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from raftkv.cli.arguments import Parser
from raftkv.cli.commands.encryption import add_encrypt_flag, add_identity_flag, identities_of, recipients_of
from raftkv.cli.commands.snapshot import add_restore_flags, explained, new_member, restore_from
from raftkv.cli.framework.flags import DURATION
from raftkv.cli.framework.program import EXIT_OK
from raftkv.cli.output.progress import progress_bar
from raftkv.cli.output.timestamps import moment, shown
from raftkv.cli.tls import add_tls_flags
from raftkv.errors import StartError, UsageError
from raftkv.storage.encryption import Recipients
from raftkv.system.paths import is_directory, is_file

if TYPE_CHECKING:
    from raftkv.cli.framework.connection import Login
    from raftkv.cli.framework.flags import ParsedArgs
    from raftkv.client import AsyncClient
    from raftkv.tools.backup.catalog import Generation
    from raftkv.tools.backup.replay import RestorePoint

_CLIENT_FLAGS: Final = ("endpoints", "user", "cacert", "cert", "key", "insecure-skip-tls-verify", "command-timeout")
_STDOUT: Final = "-"

_DESCRIPTION = """\
Keeps a backup that is never more than seconds old, and restores any moment of it.

  raftkv backup run /backup/raftkv --endpoints=10.0.0.1:2379,10.0.0.2:2379
  raftkv backup list /backup/raftkv
  raftkv backup restore /backup/raftkv --to='2026-12-21 14:00' --data-dir=restored

TARGET is a directory, or s3://BUCKET/PREFIX. For S3 set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, and
for another server than Amazon's AWS_ENDPOINT_URL. docs/operations/s3.md has roles and the other settings.
"""
_RUN = """\
Reads the log of a member and writes it to TARGET every second, until it is stopped. Begins with a copy of the store,
and makes a new one every day. If a member, the leader or TARGET fails, it goes on with another one, or when it is back.

With authentication on, the user root is needed. Write its password to ETCDCTL_PASSWORD or to a file: a password on the
command line could be read by every user of this machine.
"""
_LIST = """\
Prints which revisions and times can be restored, the newest last. If the cluster was recreated or restored, or the log
has a gap, there are several histories, each with a name for `restore --history`.
"""
_VERIFY = """\
Reads all files, compares their checksums, and checks that they form one unbroken chain for each history. With --full it
also restores every snapshot in scratch space, applies the log behind it, and compares the state hashes with those that
the members had. The exit code is 1 if anything is corrupt or missing, or if the backup is older than --max-age.
"""
_RESTORE = """\
Makes the data directory of one member of a new cluster from the backup, as it was at a revision or at a time. The flags
are those of `raftkv snapshot restore`.

With --snapshot=FILE it only writes a snapshot of that moment. Restore all members of a cluster from one such file, with
`raftkv snapshot restore`.
"""


def make_parser() -> Parser:
    parser = Parser(prog="raftkv backup", description=_DESCRIPTION)
    verbs = parser.add_subparsers(dest="verb", metavar="COMMAND", title="commands")

    def add(name: str, help_: str, description: str) -> Parser:
        verb = verbs.add_parser(name, help=help_, description=description)
        verb.add_argument("target", metavar="TARGET", help="a directory, or s3://BUCKET/PREFIX")
        return verb

    run = add("run", "back up a cluster for as long as this runs", _RUN)
    run.add_argument("--endpoints", metavar="URL,...", help="client URLs of the members (127.0.0.1:2379)")
    run.add_argument("--user", metavar="NAME", help="user to log in as")
    run.add_argument("--password-file", metavar="FILE", help="file with the password of that user")
    add_tls_flags(run)
    run.add_argument("--command-timeout", metavar="TIME", help="how long to try to reach a member each time (5s)")
    run.add_argument("--once", action="store_true", help="end when the backup is complete, for cron")
    run.add_argument("--every", type=_duration, default=1.0, metavar="TIME", help="how often to write (1s)")
    run.add_argument(
        "--base-every", type=_duration, default=86400.0, metavar="TIME", help="how often to copy the store (24h)"
    )
    run.add_argument(
        "--keep", type=_duration, default=7 * 86400.0, metavar="TIME", help="how far back to keep every moment (7d)"
    )
    run.add_argument("--verify-every", type=_duration, metavar="TIME", help="how often to run `verify --full` (never)")
    work_dir = "scratch space for snapshots ($TMPDIR)"
    run.add_argument("--work-dir", type=Path, metavar="DIR", help=work_dir)
    run.add_argument("--listen-metrics", metavar="HOST:PORT", help="serve /metrics and /health there")
    add_encrypt_flag(run, "the backup")
    add_identity_flag(run, "only for --verify-every")
    listing = add("list", "print which moments can be restored", _LIST)
    listing.add_argument("-o", "--output", choices=("text", "json"), default="text", help="output format (text)")
    verify = add("verify", "check that the backup is whole, or that it restores", _VERIFY)
    verify.add_argument("--full", action="store_true", help="also restore everything, and compare the state hashes")
    verify.add_argument("--work-dir", type=Path, metavar="DIR", help=work_dir)
    verify.add_argument("--max-age", type=_duration, metavar="TIME", help="fail if the backup is older, such as 5m")
    add_identity_flag(verify, "only for --full")
    restore = add("restore", "make a member of a new cluster, as of a revision or a time", _RESTORE)
    help_ = "a revision, or a time such as '10 minutes ago' or 2026-12-21T14:00Z (the newest moment)"
    restore.add_argument("--to", metavar="REVISION|TIME", help=help_)
    restore.add_argument("--history", metavar="NAME", help="which of those that `list` prints, if there are several")
    restore.add_argument("--snapshot", metavar="FILE", help="only write a snapshot file; - for standard output")
    add_identity_flag(restore)
    add_encrypt_flag(restore, "the file of --snapshot")
    add_restore_flags(restore)
    restore.set_defaults(etcd_wal_dir=None, skip_hash_check=False)
    return parser


def _duration(text: str) -> float:
    try:
        seconds = float(DURATION.parse(text))
    except ValueError as why:
        raise argparse.ArgumentTypeError(str(why)) from None
    if seconds <= 0:
        raise argparse.ArgumentTypeError("it must be longer than 0")
    return seconds


def usage() -> str:
    return make_parser().format_help()


def run(argv: Sequence[str]) -> int:
    """The exit code. Raises StartError."""
    arguments = make_parser().read_verb(argv)
    if isinstance(arguments, int):
        return arguments
    return _VERBS[arguments.verb](arguments)


def _say(text: str) -> None:
    sys.stdout.write(f"{text}\n")


# --- run --------------------------------------------------------------------------------------------------------------


def _run(arguments: argparse.Namespace) -> int:
    from raftkv.config.model import LogConfig
    from raftkv.observability.logging import setup
    from raftkv.tools.backup.drill import run_drills
    from raftkv.tools.backup.health import Health, serve_health
    from raftkv.tools.backup.scratch import remove_on_signal
    from raftkv.tools.backup.service import Schedule, Service
    from raftkv.tools.backup.targets import open_target

    if arguments.once and arguments.verify_every:
        raise UsageError(
            "--verify-every needs a service that keeps running", "After --once, run `backup verify --full`"
        )
    recipients = recipients_of(arguments)
    _check_drill_keys(arguments, recipients)
    target, health = open_target(arguments.target), Health()
    schedule = Schedule(arguments.every, arguments.base_every, arguments.keep)
    health.verify_every_s = arguments.verify_every or 0
    drills = (
        partial(run_drills, arguments.target, health, arguments.work_dir, arguments.identity)
        if arguments.verify_every
        else None
    )
    handlers = setup.setup(LogConfig(level="info", format="auto", outputs=("stderr",), rotation=None))
    server = serve_health(health, arguments.listen_metrics) if arguments.listen_metrics else None

    remove_on_signal()

    async def work() -> None:
        async with _client(arguments) as client:
            service = Service(client, target, schedule, health, arguments.work_dir, recipients)
            await service.run(once=arguments.once, drills=drills)

    try:
        asyncio.run(work())
    finally:
        if server is not None:
            server.shutdown()
        setup.teardown(handlers)
    _say(f"The backup in {target} has everything up to revision {health.revision}.")
    return EXIT_OK


def _check_drill_keys(arguments: argparse.Namespace, recipients: Recipients) -> None:
    """Now, rather than at the first drill. Raises StartError."""
    if arguments.identity and not arguments.verify_every:
        raise UsageError("--identity is only for --verify-every", "Leave it out: the service needs no private key")
    if recipients and arguments.verify_every and not arguments.identity:
        raise UsageError(
            "--verify-every restores the backup, so with --encrypt-to it needs --identity",
            "To keep the private key off this machine, run `backup verify --full` on another one",
        )
    identities = identities_of(arguments)
    for file in identities.files:
        if not is_file(Path(file)):
            raise UsageError(f"each drill reads --identity again, so {file} will not do", "Name a regular file")
    if recipients and arguments.verify_every:
        with explained("cannot verify"):
            identities.require(recipients, "the backup")


def _client(arguments: argparse.Namespace) -> AsyncClient:
    """Takes what was not given from the variables of etcdctl, as all commands. Raises UsageError."""
    from raftkv.cli.framework.connection import GLOBAL, client_arguments, endpoints_of, with_environment
    from raftkv.cli.framework.failures import CommandError
    from raftkv.cli.framework.flags import read
    from raftkv.client import AsyncClient

    flags = {name: getattr(arguments, name.replace("-", "_")) for name in _CLIENT_FLAGS}
    words = [f"--{name}={value}" for name, value in flags.items() if value not in (None, False)]
    try:
        args = with_environment(read(words, GLOBAL, "backup run"), os.environ)
        return AsyncClient(**client_arguments(args, endpoints_of(args), _login(arguments, args)))
    except CommandError as why:
        raise UsageError(why.text, why.hint) from None
    except ValueError as why:
        raise UsageError(str(why)) from None


def _login(arguments: argparse.Namespace, args: ParsedArgs) -> Login:
    """Never asks: a service has no terminal. Raises UsageError, CommandError."""
    from raftkv.cli.framework.connection import Login, password_in

    if arguments.user and ":" in arguments.user:
        raise UsageError(
            "--user: every user of this machine could read the password",
            "Write it to ETCDCTL_PASSWORD or --password-file",
        )
    name, colon, own_password = args["user"].partition(":")
    password = own_password if colon else args["password"]
    if arguments.password_file is not None:
        password = password_in(arguments.password_file)
        if not name:
            sys.stderr.write("raftkv: --password-file has no effect without --user\n")
    if name and not password:
        raise UsageError("--user: the password is missing", "Write it to ETCDCTL_PASSWORD or --password-file")
    return Login(name, password) if name else Login(None, None)


# --- list and verify --------------------------------------------------------------------------------------------------


def _catalog(arguments: argparse.Namespace) -> tuple[Any, list[Generation]]:
    from raftkv.tools.backup.catalog import read_restorable
    from raftkv.tools.backup.targets import open_target

    target = open_target(arguments.target)
    return target, read_restorable(target)


def _time(seconds: int) -> str:
    return shown(datetime.fromtimestamp(seconds, UTC)) if seconds else "unknown"


def _list(arguments: argparse.Namespace) -> int:
    target, generations = _catalog(arguments)
    for generation in generations:
        for damage in (*(each.error for each in generation.corrupt), generation.lost_later):
            if damage is not None:
                sys.stderr.write(f"raftkv: {damage.text}\n")
        if generation.has_gap:
            sys.stderr.write(f"raftkv: {generation.name} has a gap in its log, so some moments cannot be restored\n")
        if generation.is_format_1:
            sys.stderr.write(
                f"raftkv: an earlier release wrote {generation.name}: check that it restores with `backup verify`\n"
            )
    spans = [(each, span) for each in generations for span in each.spans()]
    if arguments.output == "json":
        rows = [
            {
                "history": each.name,
                "from_revision": span.bases[0].revision,
                "from_time": span.bases[0].made_s,
                "to_revision": span.revision,
                "to_time": span.complete_s,
                "copies": [base._asdict() for base in span.bases],
                "log_files": len(each.logs),
            }
            for each, span in spans
        ]
        _say(json.dumps(rows))
        return EXIT_OK
    if not spans:
        _say(f"{target} has no complete backup.")
    for each, span in spans:
        first, history = span.bases[0], f", history {each.name}" if len(generations) > 1 else ""
        times = f"from {_time(first.made_s)} to {_time(span.complete_s)} or later"
        _say(f"revisions {first.revision} to {span.revision}, {times}{history}")
    return EXIT_OK


def _verify(arguments: argparse.Namespace) -> int:
    from raftkv.tools.backup.scratch import remove_on_signal
    from raftkv.tools.backup.verify import verify

    if arguments.identity and not arguments.full:
        raise UsageError("--identity is only for --full", "Add --full, or leave it out: checksums need no private key")
    identities = identities_of(arguments)
    target, generations = _catalog(arguments)
    if not generations:
        raise StartError(f"{target} has no complete backup", "Start one: raftkv backup run")
    age_s = time.time() - generations[-1].complete_s  # before the work: a large backup takes longer than --max-age
    remove_on_signal()
    with explained(f"cannot restore from {target} in scratch space"), progress_bar("verifying") as progress:
        verified = verify(
            target, generations, progress, full=arguments.full, work_dir=arguments.work_dir, identities=identities
        )
    if arguments.full and not verified.restored:
        raise StartError("every snapshot expired before it was restored", "Try again, or raise --keep of the service")
    _say(f"{verified.files} files with {verified.size_bytes:,} bytes are as they were written, and fit together.")
    if verified.restored:
        _say(f"Restored {verified.restored} of the snapshots with the log behind them: the state hashes match.")
    if arguments.max_age is not None and age_s > arguments.max_age:
        raise StartError(f"the backup is {age_s:.0f} s old", "Look at the log of `raftkv backup run`")
    if arguments.max_age is not None and age_s < -arguments.max_age:
        raise StartError(
            f"the newest moment of the backup is {-age_s:.0f} s in the future, so its age is not known",
            "A clock is or was wrong: that of this machine, of a member, or of the machine with `raftkv backup run`",
        )
    return EXIT_OK


# --- restore ----------------------------------------------------------------------------------------------------------


def _moment(text: str | None) -> RestorePoint:
    from raftkv.tools.backup.replay import RestorePoint

    if text is None:
        return RestorePoint()
    try:
        if text.isascii() and text.isdigit():
            return RestorePoint(revision=int(text))
        return RestorePoint(time_s=int(moment(text, datetime.now(UTC)).timestamp()))
    except ValueError as why:
        raise UsageError(f"--to: {why}") from None


def _restore(arguments: argparse.Namespace) -> int:
    from raftkv.tools.backup.replay import make_snapshot
    from raftkv.tools.backup.scratch import remove_on_signal, scratch_directory

    wanted = _moment(arguments.to)
    # A wrong flag is found before the work.
    identities, recipients = identities_of(arguments), recipients_of(arguments)
    if recipients and arguments.snapshot is None:
        raise UsageError("--encrypt-to is only for --snapshot", "A data directory cannot be encrypted")
    member = new_member(arguments) if arguments.snapshot is None else None
    has_others = member is not None and len(member.initial_cluster) > 1
    if has_others and arguments.to is None:
        raise _may_grow(arguments)
    is_piped = arguments.snapshot == _STDOUT
    if is_piped and sys.stdout.isatty():
        raise UsageError("--snapshot=-: standard output is a terminal", "Redirect it, or name a file")
    if member is None:
        _warn_of_member_flags(arguments)
    target, generations = _catalog(arguments)
    chosen = _chosen(generations, arguments.history)
    remove_on_signal()
    file = None if member is not None or is_piped else Path(arguments.snapshot)
    # Inside a data directory that exists: it may be a volume, and the only place with disk space or write access.
    beside = file if member is None else member.data_dir / "member"
    with (
        explained(f"cannot restore from {target}"),
        scratch_directory("restore", beside and _place_beside(beside)) as scratch,
    ):
        path = file if file and not recipients else scratch / "snapshot.db"
        with progress_bar("replaying") as progress:
            made = make_snapshot(target, chosen, wanted, path, progress, identities)
        if has_others and not made.is_final:
            raise _may_grow(arguments)
        if is_piped or recipients:
            _copy_snapshot(path, file or sys.stdout.fileno(), recipients)
        history = made.history if len(generations) > 1 else ""
        details = (f", written {_time(made.time_s)}" if made.time_s else "") + (history and f", of history {history}")
        report = sys.stderr if is_piped else sys.stdout
        report.write(f"Revision {made.revision}{details}. {made.entries:,} entries of the log were applied.\n")
        if member is not None:
            arguments.file = path
            restore_from(arguments, f"with --to={_again(wanted)}{history and f' --history={history}'}")
    return EXIT_OK


def _copy_snapshot(path: Path, destination: Path | int, recipients: Recipients) -> None:
    from raftkv.storage.backend.snapshot.snapshot_file import SnapshotWriter, file_chunks

    writer = SnapshotWriter(destination, recipients)
    try:
        for piece in file_chunks(path):
            writer.write(piece)
        writer.finish()
    finally:
        writer.discard()


def _chosen(generations: list[Generation], history: str | None) -> list[Generation]:
    if history is None:
        return generations
    for each in generations:
        if each.name == history:
            each.lost_later = None  # the newest moment of this one is wanted, whatever came later
            return [each]
    raise StartError(f"the backup has no history {history!r}", "`raftkv backup list -o json` prints their names")


def _warn_of_member_flags(arguments: argparse.Namespace) -> None:
    """--snapshot makes no member."""
    flags = Parser()
    add_restore_flags(flags)
    args = [name for name, action in flags.options().items() if getattr(arguments, action.dest, None)]
    if args:
        sys.stderr.write(
            f"raftkv: --snapshot only writes the file. When you restore members from it, give {' and '.join(args)} to "
            "`raftkv snapshot restore`\n"
        )


def _may_grow(arguments: argparse.Namespace) -> StartError:
    to = "" if arguments.to is None else f" --to={shlex.quote(arguments.to)}"
    to += "" if arguments.history is None else f" --history={shlex.quote(arguments.history)}"
    return StartError(
        "the backup may still grow at that moment, and members with different states refuse each other",
        f"Write it to one file: raftkv backup restore {shlex.quote(arguments.target)}{to} --snapshot=FILE. Then "
        "restore all members from that file: raftkv snapshot restore FILE",
    )


def _again(wanted: RestorePoint) -> str:
    """For --to: the same moment, whenever it is given. The revision that a time had may have more users and leases."""
    if wanted.time_s is None:
        return str(wanted.revision)
    return datetime.fromtimestamp(wanted.time_s, UTC).astimezone().isoformat()


def _place_beside(path: Path) -> Path | None:
    """The nearest directory above it that exists: it should have room for a whole store. None, for the directory of
    temporary files, if this user may not write there."""
    directory = next(each for each in path.absolute().parents if is_directory(each))
    return directory if os.access(directory, os.W_OK | os.X_OK) else None


_VERBS: Final[Mapping[str, Callable[[argparse.Namespace], int]]] = {
    "run": _run,
    "list": _list,
    "verify": _verify,
    "restore": _restore,
}

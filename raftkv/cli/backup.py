"""`raftkv backup`: scheduled backups. Owns the commands and their output; raftkv.backup does the work."""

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
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from raftkv.cli.arguments import Parser
from raftkv.cli.command import EXIT_OK
from raftkv.cli.moments import moment, shown
from raftkv.cli.progress import progress_bar
from raftkv.cli.snapshot import add_restore_flags, explained, new_member, restore_from
from raftkv.cli.tls import add_tls_flags
from raftkv.cli.verbs.flags import DURATION
from raftkv.config.errors import StartError, UsageError
from raftkv.paths import is_directory

if TYPE_CHECKING:
    from raftkv.backup.catalog import Generation
    from raftkv.backup.replay import Moment
    from raftkv.cli.verbs.connection import Login
    from raftkv.cli.verbs.flags import Given
    from raftkv.client import AsyncClient

_CLIENT_FLAGS: Final = ("endpoints", "user", "cacert", "cert", "key", "insecure-skip-tls-verify")

_DESCRIPTION = """\
Keeps a backup that is never more than seconds old, and restores any moment of it.

  raftkv backup run /backup/raftkv --endpoints=10.0.0.1:2379,10.0.0.2:2379
  raftkv backup list /backup/raftkv
  raftkv backup restore /backup/raftkv --to='2026-12-21 14:00' --data-dir=restored

TARGET is a directory, or s3://BUCKET/PREFIX. For S3 set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, and
for another server than Amazon's AWS_ENDPOINT_URL. It needs: pip install obstore
"""
_RUN = """\
Reads the log of a member and writes it to TARGET every second, until it is stopped. Begins with a copy of the store,
and makes a new one every day. If a member, the leader or TARGET fails, it goes on with another one, or when it is back.

With authentication on, the user root is needed. Write its password to ETCDCTL_PASSWORD or to a file: a password on the
command line could be read by every user of this machine.
"""
_LIST = "Prints which revisions and times can be restored."
_VERIFY = """\
Reads all files and compares their checksums. The exit code is 1 if one is damaged or missing, or if the backup is older
than --max-age.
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
    run.add_argument("--once", action="store_true", help="end when the backup is complete, for cron")
    run.add_argument("--every", type=_duration, default=1.0, metavar="TIME", help="how often to write (1s)")
    run.add_argument(
        "--base-every", type=_duration, default=86400.0, metavar="TIME", help="how often to copy the store (24h)"
    )
    run.add_argument(
        "--keep", type=_duration, default=7 * 86400.0, metavar="TIME", help="how far back to keep every moment (168h)"
    )
    run.add_argument("--work-dir", type=Path, metavar="DIR", help="room for one copy of the store (the system's)")
    run.add_argument("--listen-metrics", metavar="HOST:PORT", help="serve /metrics and /health there")
    listing = add("list", "print which moments can be restored", _LIST)
    listing.add_argument("-o", "--output", choices=("text", "json"), default="text", help="output format (text)")
    verify = add("verify", "read everything, and compare the checksums", _VERIFY)
    verify.add_argument("--max-age", type=_duration, metavar="TIME", help="fail if the backup is older, such as 5m")
    restore = add("restore", "make a member of a new cluster, as of a revision or a time", _RESTORE)
    help_ = "a revision, or a time such as '10 minutes ago' or 2026-12-21T14:00Z (the newest moment)"
    restore.add_argument("--to", metavar="REVISION|TIME", help=help_)
    restore.add_argument("--snapshot", type=Path, metavar="FILE", help="only write a snapshot file")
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
    from raftkv.backup.health import Health, serve_health
    from raftkv.backup.scratch import remove_when_ended
    from raftkv.backup.service import Schedule, Service
    from raftkv.backup.targets import open_target
    from raftkv.config import logs
    from raftkv.config.model import LogConfig

    target, health = open_target(arguments.target), Health()
    schedule = Schedule(arguments.every, arguments.base_every, arguments.keep)
    handlers = logs.setup(LogConfig(level="info", format="auto", outputs=("stderr",), rotation=None))
    server = serve_health(health, arguments.listen_metrics) if arguments.listen_metrics else None

    remove_when_ended()

    async def work() -> None:
        async with _client(arguments) as client:
            await Service(client, target, schedule, health, arguments.work_dir).run(once=arguments.once)

    try:
        asyncio.run(work())
    finally:
        if server is not None:
            server.shutdown()
        logs.teardown(handlers)
    _say(f"The backup in {target} has everything up to revision {health.revision}.")
    return EXIT_OK


def _client(arguments: argparse.Namespace) -> AsyncClient:
    """Takes what was not given from the variables of etcdctl, as all commands. Raises UsageError."""
    from raftkv.cli.verbs.connection import SHARED, client_arguments, endpoints_of, with_environment
    from raftkv.cli.verbs.failures import VerbError
    from raftkv.cli.verbs.flags import read
    from raftkv.client import AsyncClient

    flags = {name: getattr(arguments, name.replace("-", "_")) for name in _CLIENT_FLAGS}
    words = [f"--{name}={value}" for name, value in flags.items() if value not in (None, False)]
    try:
        given = with_environment(read(words, SHARED, "backup run"), os.environ)
        return AsyncClient(**client_arguments(given, endpoints_of(given), _login(arguments, given)))
    except VerbError as why:
        raise UsageError(why.text, why.hint) from None
    except ValueError as why:
        raise UsageError(str(why)) from None


def _login(arguments: argparse.Namespace, given: Given) -> Login:
    """Never asks: a service has no terminal. Raises UsageError, VerbError."""
    from raftkv.cli.verbs.connection import Login, password_in

    if arguments.user and ":" in arguments.user:
        raise UsageError(
            "--user: every user of this machine could read the password",
            "Write it to ETCDCTL_PASSWORD or --password-file",
        )
    name, colon, own_password = given["user"].partition(":")
    password = own_password if colon else given["password"]
    if arguments.password_file is not None:
        password = password_in(arguments.password_file)
    if name and not password:
        raise UsageError("--user: the password is missing", "Write it to ETCDCTL_PASSWORD or --password-file")
    return Login(name, password) if name else Login(None, None)


# --- list and verify --------------------------------------------------------------------------------------------------


def _catalog(arguments: argparse.Namespace) -> tuple[Any, list[Generation]]:
    from raftkv.backup.catalog import read_restorable
    from raftkv.backup.targets import open_target

    target = open_target(arguments.target)
    return target, read_restorable(target)


def _time(seconds: int) -> str:
    return shown(datetime.fromtimestamp(seconds, UTC)) if seconds else "unknown"


def _list(arguments: argparse.Namespace) -> int:
    target, generations = _catalog(arguments)
    for generation in generations:
        for damage in (*(each.why for each in generation.damaged), generation.lost_later):
            if damage is not None:
                sys.stderr.write(f"raftkv: {damage.text}\n")
        if generation.has_gap:
            sys.stderr.write(f"raftkv: {generation.name} has a gap in its log, so some moments cannot be restored\n")
    if arguments.output == "json":
        rows = [
            {
                "from_revision": each.bases[0].revision,
                "from_time": each.bases[0].taken,
                "to_revision": each.revision,
                "to_time": each.complete_s,
                "copies": [base._asdict() for base in each.bases],
                "log_files": len(each.logs),
            }
            for each in generations
        ]
        _say(json.dumps(rows))
        return EXIT_OK
    if not generations:
        _say(f"{target} has no complete backup.")
    for each in generations:
        first, until = each.bases[0], _time(each.complete_s)
        _say(f"revisions {first.revision} to {each.revision}, from {_time(first.taken)} to {until} or later")
    return EXIT_OK


def _verify(arguments: argparse.Namespace) -> int:
    from raftkv.backup.verify import verify

    target, generations = _catalog(arguments)
    if not generations:
        raise StartError(f"{target} has no complete backup", "Start one: raftkv backup run")
    age_s = time.time() - generations[-1].complete_s  # before the work: a large backup takes longer than --max-age
    with progress_bar("verifying") as progress:
        verified = verify(target, generations, progress)
    _say(f"{verified.files} files with {verified.size_bytes:,} bytes are as they were written.")
    if arguments.max_age is not None and age_s > arguments.max_age:
        raise StartError(f"the backup is {age_s:.0f} s old", "Look at the log of `raftkv backup run`")
    if arguments.max_age is not None and age_s < -arguments.max_age:
        raise StartError(
            f"the newest moment of the backup is {-age_s:.0f} s in the future, so its age is not known",
            "A clock is or was wrong: that of this machine, of a member, or of the machine with `raftkv backup run`",
        )
    return EXIT_OK


# --- restore ----------------------------------------------------------------------------------------------------------


def _moment(text: str | None) -> Moment:
    from raftkv.backup.replay import Moment

    if text is None:
        return Moment()
    try:
        if text.isascii() and text.isdigit():
            return Moment(revision=int(text))
        return Moment(time_s=int(moment(text, datetime.now(UTC)).timestamp()))
    except ValueError as why:
        raise UsageError(f"--to: {why}") from None


def _restore(arguments: argparse.Namespace) -> int:
    from raftkv.backup.replay import make_snapshot
    from raftkv.backup.scratch import remove_when_ended, scratch_directory

    wanted = _moment(arguments.to)
    # A wrong flag is found before the work.
    member = new_member(arguments) if arguments.snapshot is None else None
    has_others = member is not None and len(member.initial_cluster) > 1
    if has_others and arguments.to is None:
        raise _may_grow(arguments)
    target, generations = _catalog(arguments)
    remove_when_ended()
    # Inside a data directory that exists: it may be a volume, and the only place with disk space or write access.
    beside = arguments.snapshot if member is None else member.data_dir / "member"
    with (
        explained(f"cannot restore from {target}"),
        scratch_directory("restore", _place_beside(beside)) as scratch,
    ):
        path = arguments.snapshot or scratch / "snapshot.db"
        with progress_bar("replaying") as progress:
            made = make_snapshot(target, generations, wanted, path, progress)
        if has_others and not made.is_final:
            raise _may_grow(arguments)
        written = f", written {_time(made.time_s)}" if made.time_s else ""
        _say(f"Revision {made.revision}{written}. {made.entries:,} entries of the log were applied.")
        if arguments.snapshot is None:
            arguments.file = path
            restore_from(arguments, f"with --to={_again(wanted)}")
        elif arguments.bump_revision or arguments.mark_compacted:
            sys.stderr.write(
                "raftkv: the file has the revisions of that moment. When you restore members from it, give "
                "--bump-revision and --mark-compacted to `raftkv snapshot restore`\n"
            )
    return EXIT_OK


def _may_grow(arguments: argparse.Namespace) -> StartError:
    to = "" if arguments.to is None else f" --to={shlex.quote(arguments.to)}"
    return StartError(
        "the backup may still grow at that moment, and members with different states refuse each other",
        f"Write it to one file: raftkv backup restore {shlex.quote(arguments.target)}{to} --snapshot=FILE. Then "
        "restore all members from that file: raftkv snapshot restore FILE",
    )


def _again(wanted: Moment) -> str:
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

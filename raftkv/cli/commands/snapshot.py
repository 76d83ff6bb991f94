"""`raftkv snapshot`: backups. Owns the command and its output; the server package does the work."""

from __future__ import annotations

import argparse
import json
import shlex
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.cli.arguments import Parser
from raftkv.cli.commands.encryption import add_encrypt_flag, add_identity_flag, identities_of, recipients_of
from raftkv.cli.framework.connection import GLOBAL, GLOBAL_FLAGS
from raftkv.cli.framework.failures import complain, read_to_the_end
from raftkv.cli.framework.flags import TEXT, Flag, first_argument
from raftkv.cli.framework.program import EXIT_OK, program_name
from raftkv.cli.output import gotext
from raftkv.cli.output.progress import progress_bar
from raftkv.cli.target import add_target_flags, targets_of, use_environment
from raftkv.cli.tls import given_tls_flags
from raftkv.errors import StartError, UsageError
from raftkv.storage.encryption import HEAD_BYTES, CorruptCiphertext, EncryptionError, is_encrypted
from raftkv.system.paths import exists, is_directory, is_file
from raftkv.system.remedies import remedy_for
from raftkv.system.unnamed_file import unnamed_file

if TYPE_CHECKING:
    from raftkv.config import Config
    from raftkv.tools.snapshot.restore import Restored
    from raftkv.tools.snapshot.save import SavedOffline, SnapshotStatus

_DESCRIPTION = """\
Saves, inspects and restores backups.

Back up a running cluster, and make a new cluster of three members from the backup:
  raftkv snapshot save backup.db --endpoints=10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379
  raftkv snapshot status backup.db
  raftkv snapshot restore backup.db --name=m1 --data-dir=/var/lib/raftkv \\
      --initial-cluster=m1=http://10.0.1.1:2380,m2=http://10.0.1.2:2380,m3=http://10.0.1.3:2380 \\
      --initial-cluster-token=restored-1 --initial-advertise-peer-urls=http://10.0.1.1:2380
  ... the same on the other two machines, each with its own --name and URL; then `raftkv serve` on all three.

`etcdctl snapshot save` and `raftkv snapshot save --format=etcd` write a file that etcd's tools can read. `status`,
`hashkv` and `restore` read both formats, whichever program wrote them.

Move from etcd, with its snapshot or with the data directory of a stopped member:
  raftkv snapshot restore etcd-backup.db --data-dir=/var/lib/raftkv
  raftkv snapshot restore /var/lib/etcd --data-dir=/var/lib/raftkv
"""
_SAVE = """\
Saves the store of one member to FILE, as it is at one moment, with a SHA-256 at the end. The cluster keeps working.

The snapshot has every write that was acknowledged before the command began: it comes from one of --endpoints that has
confirmed with a majority that it is current. If none can, the command fails; with --allow-stale it saves from the
member with the highest revision, and warns. If authentication is on, the user root is needed.

The data goes to FILE.part, which becomes FILE when it is complete, verified and on disk. An older FILE stays until
then. With - it goes to standard output, and only the exit code tells whether it is complete.

With --data-dir, the store of a stopped member is saved. Entries that a crash has left only in its log are included, if
they are known to be committed. If a majority of the cluster is running, ask a running member instead: it knows more.
"""
_STATUS = """\
Verifies a snapshot and prints the hash of its content, its revision, the number of keys, its size, and the version of
the storage format. In a pipe it prints one comma-separated line, with -w json an object, both in the form of etcdutl.

A file without a SHA-256 at its end is a plain copy of a data file. It is read as far as possible, with a warning: make
backups with `snapshot save`.
"""
_HASHKV = """\
Verifies a snapshot and prints a hash of all its keys and revisions, the revision of that hash, and the compact revision
(-1: never compacted). For the same history, `etcdctl endpoint hashkv --rev=N` prints the same hash.
"""
_RESTORE = """\
Makes the data directory of one member of a new cluster from FILE. Run it once for each member, with the same FILE, the
same --initial-cluster and the same --initial-cluster-token; then start all of them with `raftkv serve`.

FILE is a snapshot of raftkv or of etcd 3.4 to 3.7, or the data directory of a stopped etcd. That is only read. What its
log has and its database does not is restored too.

Keys, revisions, leases, alarms and users are kept. Members and their ids are new. Data is never overwritten: --data-dir
must be empty or missing. Choose a token that was never used before, so that members of the old cluster that may still
be running cannot mix with the new ones.

Clients that cache what they read, such as the controllers of Kubernetes, must learn that the data went back in time.
With --bump-revision=1000000000 --mark-compacted the revision does not go backwards, reads and watches of older
revisions get the error "compacted", and clients then list everything again.
"""


_EPILOG: Final = "Other flags that etcdctl takes for every command are accepted, and have no effect."

_OUTPUT_FLAGS: Final = ("-w", "-o", "--write-out", "--output")
_FORMATS: Final = ("simple", "table", "json", "fields")

OFFLINE_IGNORED: Final = (*GLOBAL_FLAGS, Flag("timeout", "", TEXT), Flag("initial-memory-map-size", "", TEXT))
"""Flags without effect on commands that call no server. Runbooks repeat those of `save`; the others tune bbolt."""


def make_parser() -> Parser:
    is_raftkv = program_name() == "raftkv"
    description = _DESCRIPTION if is_raftkv else _DESCRIPTION.partition("\n")[0]
    parser = Parser(prog=f"{program_name()} snapshot", description=description)
    verbs = parser.add_subparsers(dest="verb", metavar="COMMAND", title="commands")

    def add(name: str, help_: str, description: str) -> Parser:
        verb = verbs.add_parser(name, help=help_, description=description, epilog=_EPILOG)
        stream = "output" if name == "save" else "input"
        verb.add_argument("file", metavar="FILE", type=_file, help=f"the snapshot file; -: standard {stream}")
        return verb

    save = add("save", "back up the store of a member, running or stopped", _SAVE)
    add_target_flags(save)
    stale = "if no member can confirm that it is current, save what one has, with a warning"
    # etcdctl saves without a majority, and runbooks for a disaster rely on that.
    save.add_argument(
        "--allow-stale", action=argparse.BooleanOptionalAction, help=f"{stale} ({'no' if is_raftkv else 'yes'})"
    )
    save.add_argument(
        "--data-dir", type=Path, metavar="DIR", help="save the store of a stopped member: its data directory"
    )
    save.add_argument(
        "--wal-dir", type=Path, metavar="DIR", help="the log directory of that member, if it is started with --wal-dir"
    )
    save.add_argument(
        "--format",
        choices=("raftkv", "etcd"),
        default="raftkv" if is_raftkv else "etcd",
        help="raftkv: the store as it is, which is faster; etcd: what etcdutl and etcd can restore (%(default)s)",
    )
    add_encrypt_flag(save, "the snapshot")
    status = add("status", "verify a snapshot and print its revision, size and number of keys", _STATUS)
    help_ = f"output format ({'table on a terminal, else ' if is_raftkv else ''}simple)"
    status.add_argument(*_OUTPUT_FLAGS, dest="output", choices=_FORMATS, help=help_)
    hashkv = add("hashkv", "print the HashKV of a snapshot, to compare it with that of a member", _HASHKV)
    hashkv.add_argument(
        "--rev", type=_revisions, default=0, metavar="N", help="revision to compute the hash at (the newest)"
    )
    hashkv.add_argument(*_OUTPUT_FLAGS, dest="output", choices=_FORMATS, help="output format (simple)")
    restore = add("restore", "make a member of a new cluster from a snapshot", _RESTORE)
    skip = "do not verify the SHA-256 at the end; for plain copies of a data file, which have none"
    etcd_wal = "log directory of the stopped etcd, if it was started with --wal-dir"
    add_restore_flags(restore)
    restore.add_argument("--etcd-wal-dir", type=Path, metavar="DIR", help=etcd_wal)
    restore.add_argument("--skip-hash-check", action="store_true", help=skip)
    for offline in (status, hashkv, restore):
        add_identity_flag(offline)
        offline.ignore(OFFLINE_IGNORED)
    return parser


def all_flags() -> dict[str, Flag]:
    """The flags of all verbs. Any of them may come before the verb."""
    return make_parser().flags() | dict(GLOBAL)


_MEMBER_FLAGS: Final[Mapping[str, tuple[str, str]]] = {
    "data-dir": ("DIR", "data directory of the new member (NAME.etcd)"),
    "wal-dir": ("DIR", "log directory of the new member, if not in --data-dir; must not exist"),
    "name": ("NAME", "name of this member (default)"),
    "initial-cluster": ("NAME=URL,...", "peer URLs of all members of the new cluster (this member alone)"),
    "initial-cluster-token": ("TEXT", "the same for all members, and never used before (etcd-cluster)"),
    "initial-advertise-peer-urls": ("URL,...", "peer URLs of this member, as in --initial-cluster"),
}
"""Flags of `serve` that describe a new member."""


def add_restore_flags(restore: Parser) -> None:
    for flag, (metavar, help_) in _MEMBER_FLAGS.items():
        restore.add_argument(f"--{flag}", metavar=metavar, help=help_)
    bump = "add N to the newest revision; choose more than the number of writes since the snapshot"
    restore.add_argument("--bump-revision", type=_revisions, default=0, metavar="N", help=bump)
    mark = "refuse reads and watches of older revisions; needs --bump-revision"
    restore.add_argument("--mark-compacted", action="store_true", help=mark)


def _file(text: str) -> Path | None:
    """None: standard input or output. A Path could not tell - from ./-."""
    return None if text == "-" else Path(text)


def _revisions(text: str) -> int:
    if not (text.isascii() and text.isdigit()):
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of revisions")
    return int(text)


def usage() -> str:
    return make_parser().format_help()


def run(argv: Sequence[str]) -> int:
    """The exit code. Raises StartError."""
    at = first_argument(argv, all_flags())
    if at:
        argv = [argv[at], *argv[:at], *argv[at + 1 :]]
    arguments = make_parser().read_verb(argv)
    if isinstance(arguments, int):
        return arguments
    _report_without_effect(arguments.ignored)
    if arguments.verb == "save":
        _save(arguments)
    else:
        with _readable(arguments) as arguments.file:
            _READERS[arguments.verb](arguments)
    return EXIT_OK


def _report_without_effect(flags: Iterable[str], where: str = "on this command") -> None:
    """Not under the names of etcd's tools, which ignore these flags silently."""
    if program_name() == "raftkv":
        for flag in dict.fromkeys(flags):
            complain(f"{flag} has no effect {where}")


def _scratch_place(arguments: argparse.Namespace) -> Path | None:
    """For a restore the new member's disk, because the directory for temporary files (None) is often small."""
    if arguments.verb != "restore":
        return None
    data_dir = new_member(arguments).data_dir.absolute()  # rejects bad flags before the input is consumed
    return next(each for each in (data_dir, *data_dir.parents) if is_directory(each))


@contextmanager
def _readable(arguments: argparse.Namespace) -> Iterator[Path]:
    """FILE itself, or a temporary file with the piped or decrypted snapshot, which is not read in order."""
    from raftkv.storage.backend.snapshot.snapshot_file import CHUNK_BYTES

    identities, file = identities_of(arguments), arguments.file
    if file is None and (sys.stdin is None or sys.stdin.isatty()):
        raise UsageError("- reads the snapshot from standard input, but nothing is piped into it", "Name a file")
    if file is not None and not _is_encrypted_file(file):
        yield file
        return
    name, place = str(file or "standard input"), _scratch_place(arguments)
    failed = f"{name} cannot be buffered in {place or 'the directory for temporary files'}"
    with ExitStack() as stack:
        with explained(failed, "" if place else "TMPDIR names the place"):
            source = sys.stdin.buffer if file is None else stack.enter_context(file.open("rb"))
            path = stack.enter_context(unnamed_file(place))
            head = source.read(HEAD_BYTES)
            pieces = chain([head], iter(partial(source.read, CHUNK_BYTES), b""))
            with path.open("wb") as buffered:
                if is_encrypted(head):
                    identities.decrypt(pieces, buffered.write, name)
                else:
                    buffered.writelines(pieces)
        try:
            yield path
        except StartError as failure:
            raise type(failure)(failure.text.replace(str(path), name), failure.hint) from failure


def _is_encrypted_file(file: Path) -> bool:
    with explained(f"{file} cannot be read"):
        _reject_missing_etcd_db(file)
        if not is_file(file):
            return False
        with file.open("rb") as opened:
            return is_encrypted(opened.read(HEAD_BYTES))


def _reject_missing_etcd_db(file: Path) -> None:
    """Runbooks for etcd name member/snap/db of a data directory. Raises StartError if raftkv has that directory."""
    if file.name == "db" and not exists(file) and exists(file.parent / "data.mdb"):
        data_dir = shlex.quote(str(file.absolute().parent.parent.parent))
        raise StartError(
            f"{file} does not exist: this is a data directory of raftkv",
            f"Stop the member and save a snapshot to use instead: raftkv snapshot save FILE --data-dir={data_dir}",
        )


@contextmanager
def explained(failed: str, hint: str = "") -> Iterator[None]:
    """Turns errors of the disk, the store, the log and decryption into a StartError."""
    from raftkv.storage.backend import BackendError
    from raftkv.storage.wal import WalError

    try:
        yield
    except BrokenPipeError:
        raise
    except OSError as failure:
        raise StartError(f"{failed}: {failure}", _joined(remedy_for(failure), hint)) from failure
    except (BackendError, WalError) as failure:
        raise StartError(str(failure), _joined(remedy_for(failure), hint)) from failure
    except EncryptionError as failure:
        raise StartError(failure.text, failure.hint) from failure
    except CorruptCiphertext as failure:
        raise StartError(str(failure), "Use another snapshot") from failure


def _joined(*sentences: str) -> str:
    return ". ".join(filter(None, sentences))


# --- save -------------------------------------------------------------------------------------------------------------


def _save(arguments: argparse.Namespace) -> None:
    online = [f"--{flag}" for flag in ("endpoints", "user", "password") if getattr(arguments, flag) is not None]
    online += given_tls_flags(arguments)
    if arguments.data_dir is None and arguments.wal_dir is not None:
        raise UsageError("--wal-dir needs --data-dir")
    if arguments.data_dir is not None and online:
        raise UsageError(f"--data-dir is for a stopped member, {online[0]} for a running one", "Give only one of them")
    arguments.recipients = recipients_of(arguments)
    save = _save_online if arguments.data_dir is None else _save_offline
    if arguments.file is not None:
        _say(save(arguments, arguments.file, str(arguments.file)))
        return
    if sys.stdout is None or sys.stdout.isatty():
        raise UsageError("- writes the snapshot to standard output, which is a terminal or closed", "Redirect it")
    with read_to_the_end("The snapshot is incomplete"):
        said = save(arguments, sys.stdout.fileno(), "standard output")
    sys.stderr.write(f"{said}\n")


def _save_online(arguments: argparse.Namespace, destination: Path | int, name: str) -> str:
    """What to tell the user."""
    use_environment(arguments)
    targets = targets_of(arguments)
    # Imported late: --help must not load a server.
    import asyncio

    import uvloop

    from raftkv.storage.backend.snapshot.snapshot_file import SnapshotWriter
    from raftkv.tools.snapshot.download import OnlineSave

    is_raftkv = program_name() == "raftkv"
    left = "No incomplete file is left" if isinstance(destination, Path) else "What was written is incomplete"
    with explained(f"the snapshot could not be written to {name}", left), progress_bar("saving") as progress:
        save = OnlineSave(
            targets,
            lambda: SnapshotWriter(destination, arguments.recipients),
            progress,
            own_format=arguments.format == "raftkv",
            allow_stale=not is_raftkv if arguments.allow_stale is None else arguments.allow_stale,
            timeout_s=arguments.command_timeout or None,
        )
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            saved = runner.run(save.run())
    if saved.warning:
        sys.stderr.write(f"{program_name()}: {saved.warning}\n")  # not "Error:", which scripts look for
    return f"Snapshot saved at {name}" + (f": {saved.size_bytes:,} bytes, the SHA-256 matches." if is_raftkv else "")


def _save_offline(arguments: argparse.Namespace, destination: Path | int, name: str) -> str:
    """What to tell the user."""
    from raftkv.tools.snapshot.save import save_offline

    of_calls = ("command-timeout", "dial-timeout", "insecure-transport", "allow-stale")
    args = (f"--{flag}" for flag in of_calls if getattr(arguments, flag.replace("-", "_")) is not None)
    _report_without_effect(args, "with --data-dir")
    with explained(f"the snapshot could not be written to {name}"), progress_bar("saving") as progress:
        saved = save_offline(
            arguments.data_dir,
            arguments.wal_dir,
            destination,
            progress,
            format_=arguments.format,
            recipients=arguments.recipients,
        )
    return _describe_offline(name, saved)


def _describe_offline(file: str, saved: SavedOffline) -> str:
    text = f"Snapshot saved at {file}: {saved.size_bytes:,} bytes, up to entry {saved.applied} of the log."
    lines = [text, *_describe_log(saved.replayed, saved.left_out)]
    if saved.last_term:
        lines.append(f"Its log ends in term {saved.last_term} with entry {saved.applied + saved.left_out}.")
    return "\n".join(lines)


def _describe_log(replayed: int, left_out: int) -> list[str]:
    """What a stopped member's log had besides its store, one line for each."""
    lines = []
    if replayed:
        lines.append(f"Including {_entries(replayed)} from the log that the store did not have yet.")
    if left_out:
        lines.append(
            f"Without {_entries(left_out)} at the end of the log: this member does not know whether they were "
            "committed. A snapshot of a running member has all committed entries."
        )
    return lines


def _entries(count: int) -> str:
    return f"{count} entr{'y' if count == 1 else 'ies'}"


# --- status -----------------------------------------------------------------------------------------------------------


def _status(arguments: argparse.Namespace) -> None:
    from raftkv.tools.snapshot.save import snapshot_status

    with explained(f"{arguments.file} cannot be read"):
        with progress_bar("verifying") as progress:
            status = snapshot_status(arguments.file, progress)
        if not status.verified:
            sys.stderr.write(
                "raftkv: this file has no checksum at its end: it can be read, but damage may go unnoticed\n"
            )
        form = arguments.output or ("table" if sys.stdout.isatty() and program_name() == "raftkv" else "simple")
        if form == "table" and program_name() == "raftkv":
            _print_table(status)
            return
        _print_as_etcdutl(
            form,
            _Column("hash", "Hash", "hash", status.hash, f"{status.hash:x}"),
            _Column("revision", "Revision", "revision", status.revision),
            _Column("totalKey", "Keys", "total keys", status.total_keys),
            _Column("totalSize", "Size", "total size", status.size_bytes, gotext.size(status.size_bytes)),
            _Column("version", "Version", "version", status.version),
        )


class _Column(NamedTuple):
    """One value, with the names that etcdutl's formats have for it."""

    json_name: str
    field_name: str
    heading: str
    value: int | str
    text: str = ""
    """In a line or a table, if not the plain value."""


def _print_as_etcdutl(form: str | None, *columns: _Column) -> None:
    cells = [each.text or str(each.value) for each in columns]
    if form == "json":
        _say(json.dumps({each.json_name: each.value for each in columns}, separators=(",", ":")))
    elif form == "fields":
        _say("\n".join(f'"{each.field_name}" : {each.value}' for each in columns))
    elif form == "table":
        from raftkv.cli.output.gotable import table_lines

        _say("\n".join(table_lines([each.heading for each in columns], [cells])))
    else:
        _say(", ".join(cells))


_WIDE: Final = 1000
"""Columns for the table. If there are too few, Rich cuts its numbers."""


def _print_table(status: SnapshotStatus) -> None:
    from rich.box import ASCII
    from rich.table import Table

    from raftkv.cli.output.pretty import Screen

    table = Table(box=ASCII, show_edge=False)
    cells = {
        "HASH": f"{status.hash:x}",
        "REVISION": str(status.revision),
        "COMPACTED": str(status.compacted_revision) if status.compacted_revision >= 0 else "never",
        "TOTAL KEYS": str(status.total_keys),
        "TOTAL SIZE": gotext.size(status.size_bytes),
        "VERSION": status.version,
        "SHA-256": "matches" if status.verified else "none",
    }
    for heading in cells:
        table.add_column(heading, justify="right")
    table.add_row(*cells.values())
    Screen(width=_WIDE).print(table)


def _hashkv(arguments: argparse.Namespace) -> None:
    from raftkv.state.mvcc import MvccError
    from raftkv.tools.snapshot.save import snapshot_hash

    with explained(f"{arguments.file} cannot be read"), progress_bar("verifying") as progress:
        try:
            result = snapshot_hash(arguments.file, arguments.rev, progress)
        except MvccError as rejection:
            raise StartError(
                f"{arguments.file} cannot be hashed at revision {arguments.rev}: {rejection}"
            ) from rejection
    _print_as_etcdutl(
        arguments.output,
        _Column("hash", "Hash", "hash", result.hash),
        _Column("hashRevision", "Hash revision", "hash revision", result.hash_revision),
        _Column("compactRevision", "Compact revision", "compact revision", result.compact_revision),
    )


# --- restore ----------------------------------------------------------------------------------------------------------


def _restore(arguments: argparse.Namespace) -> None:
    if is_directory(arguments.file):
        _report_without_effect(["--skip-hash-check"] * arguments.skip_hash_check, "on a directory")
        restore_from(arguments, "from the same directory")
    else:
        _report_without_effect(["--etcd-wal-dir"] * bool(arguments.etcd_wal_dir), "on a file")
        restore_from(arguments, "from the same file")


def new_member(arguments: argparse.Namespace) -> Config:
    """What the flags describe. Raises StartError if a restore would refuse it."""
    if bool(arguments.bump_revision) != arguments.mark_compacted:
        raise UsageError(
            "--bump-revision and --mark-compacted must be given together",
            "With only one of them, clients would keep using outdated data from their caches",
        )
    from raftkv.config import load
    from raftkv.tools.snapshot.restore import check_new

    args = {flag: getattr(arguments, flag.replace("-", "_")) for flag in _MEMBER_FLAGS}
    config = load([f"--{flag}={value}" for flag, value in args.items() if value is not None], {})
    check_new(config)
    return config


def restore_from(arguments: argparse.Namespace, same: str) -> None:
    """Make a member from the snapshot `arguments.file`. `same`: how to restore the other members."""
    from raftkv.tools.snapshot.restore import restore

    config = new_member(arguments)
    with (
        explained(f"cannot restore {arguments.file} to {config.data_dir}", "No incomplete data is left"),
        progress_bar("restoring") as progress,
    ):
        restored = restore(
            config,
            arguments.file,
            etcd_wal_dir=arguments.etcd_wal_dir,
            skip_hash_check=arguments.skip_hash_check,
            bump=arguments.bump_revision,
            progress=progress,
        )
    out = sys.stdout if program_name() == "raftkv" else sys.stderr  # etcd's tools print nothing to stdout
    out.write(f"{_describe_restored(config.data_dir, config.name, restored, same)}\n")


def _describe_restored(data_dir: Path, name: str, restored: Restored, same: str) -> str:
    compacted = f", compacted at {restored.compacted_revision}" if restored.compacted_revision >= 0 else ""
    size = len(restored.members)
    place = "its only member" if size == 1 else f"one of {size}"
    identity = f"member {restored.member_id:x} ({name}) of cluster {restored.cluster_id:x}"
    lines = [f"{data_dir} is now {identity}, {place}, at revision {restored.revision}{compacted}."]
    if restored.replayed is not None:
        lines += _describe_log(restored.replayed.entries, restored.replayed.left_out)
    if restored.compacted_revision < restored.revision:  # it was not raised
        lines.append(
            f"Clients that have seen revisions after {restored.revision} would miss changes, above all those of "
            "Kubernetes. For them, delete this directory and restore with --bump-revision=1000000000 --mark-compacted."
        )
    if restored.same_cluster:
        lines.append(
            "The new cluster has the same id as the one that the snapshot comes from. Stop all members of the old one, "
            "or restore all members again with another --initial-cluster-token."
        )
    others = "" if size == 1 else f"Restore the others {same}, then start them all. "
    flags = f"--name={shlex.quote(name)} --data-dir={shlex.quote(str(data_dir))}"
    lines.append(f"{others}Start it: {'raftkv serve' if program_name() == 'raftkv' else 'etcd'} {flags} ...")
    return "\n".join(lines)


def _say(text: str) -> None:
    sys.stdout.write(f"{text}\n")


_READERS: Final[Mapping[str, Callable[[argparse.Namespace], None]]] = {
    "status": _status,
    "hashkv": _hashkv,
    "restore": _restore,
}

"""`raftkv snapshot`: saves, inspects and restores snapshots. `raftkv.tools.snapshot` does the work."""

from __future__ import annotations

import json
import os
import shlex
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from raftkv.cli.commands.encryption import identities_of, recipients_of
from raftkv.cli.commands.tables.backups import MEMBER_FLAGS
from raftkv.cli.framework.connection import (
    CONNECTION_FLAGS,
    Login,
    client_arguments,
    endpoints_of,
    login_of,
    tls_flags_set,
    tls_for,
    with_environment,
)
from raftkv.cli.framework.failures import failing_on_closed_output, print_error, translating_storage_errors
from raftkv.cli.framework.program import program_name
from raftkv.cli.framework.progress import progress_bar
from raftkv.cli.output.stdio import say, write_stderr, write_stdout
from raftkv.config.urls import Url, with_scheme
from raftkv.display import units
from raftkv.errors import StartError, UsageError, require_linux
from raftkv.storage.encryption import HEAD_BYTES, Recipients, is_encrypted
from raftkv.system.paths import exists, is_directory, is_file
from raftkv.system.unnamed_file import unnamed_file

if TYPE_CHECKING:
    from raftkv.cli.framework.flags import ParsedArgs
    from raftkv.cli.framework.session import Session
    from raftkv.config.model import Config
    from raftkv.tools.snapshot.restore import Restored
    from raftkv.tools.snapshot.save import SavedOffline, SnapshotStatus

WILL_JUMP: Final = "When the cluster starts, its revision jumps and its history is compacted, so clients list again."


def _file_of(args: ParsedArgs) -> Path | None:
    """The FILE argument, or None for standard input or output. A Path could not distinguish - from ./-."""
    return None if args.positional[0] == "-" else Path(args.positional[0])


def _warn_about_ignored_flags(args: ParsedArgs) -> None:
    _warn_no_effect((name for name in args.values if args.table[name].is_ignored), "on this command")


def _warn_no_effect(names: Iterable[str], where: str) -> None:
    """Silent under the names of etcd's tools, which do not warn either."""
    if program_name() == "raftkv":
        for name in names:
            print_error(f"--{name} has no effect {where}")


def _scratch_place(args: ParsedArgs) -> Path | None:
    """For a restore, the new member's disk, because the temporary directory (None) is often small."""
    if "initial-cluster" not in args.table:
        return None
    data_dir = new_member(args).data_dir.absolute()  # rejects bad flags before the input is consumed
    return next(each for each in (data_dir, *data_dir.parents) if is_directory(each))


@contextmanager
def _input_file(args: ParsedArgs) -> Iterator[Path]:
    """FILE itself, or a temporary file with the piped or decrypted snapshot, because readers need random access."""
    from raftkv.storage.backend.snapshot.snapshot_file import CHUNK_BYTES

    _warn_about_ignored_flags(args)
    identities, file = identities_of(args), _file_of(args)
    if file is None and (sys.stdin is None or sys.stdin.isatty()):
        raise UsageError("- reads the snapshot from standard input, but nothing is piped into it", "Specify a file")
    if file is not None and not _is_encrypted_file(file):
        yield file
        return
    name, place = str(file or "standard input"), _scratch_place(args)
    failed = f"{name} cannot be buffered in {place or 'the temporary directory'}"
    with ExitStack() as stack:
        with translating_storage_errors(failed, "" if place else "Set TMPDIR to use another directory"):
            source = sys.stdin.buffer if file is None else stack.enter_context(file.open("rb"))
            path = stack.enter_context(unnamed_file(place))
            head = source.read(HEAD_BYTES)
            chunks = chain([head], iter(partial(source.read, CHUNK_BYTES), b""))
            with path.open("wb") as buffered:
                if is_encrypted(head):
                    identities.decrypt(chunks, buffered.write, name)
                else:
                    buffered.writelines(chunks)
        try:
            yield path
        except StartError as failure:
            raise type(failure)(failure.text.replace(str(path), name), failure.hint) from failure


def _is_encrypted_file(file: Path) -> bool:
    with translating_storage_errors(f"{file} cannot be read"):
        _reject_missing_etcd_db(file)
        if not is_file(file):
            return False
        with file.open("rb") as opened:
            return is_encrypted(opened.read(HEAD_BYTES))


def _reject_missing_etcd_db(file: Path) -> None:
    """Runbooks for etcd name member/snap/db of a data directory. Raises StartError if that directory is raftkv's."""
    if file.name == "db" and not exists(file) and exists(file.parent / "data.mdb"):
        data_dir = shlex.quote(str(file.absolute().parent.parent.parent))
        raise StartError(
            f"{file} does not exist: this is a raftkv data directory",
            f"Stop the member and save a snapshot to use instead: raftkv snapshot save FILE --data-dir={data_dir}",
        )


# --- save -------------------------------------------------------------------------------------------------------------


def save(session: Session) -> None:
    """Raises StartError."""
    args, file = session.args, _file_of(session.args)
    _warn_about_ignored_flags(args)
    online = [f"--{name}" for name in ("endpoints", "user", "password") if args.has(name)] + tls_flags_set(args)
    if args.has("wal-dir") and not args.has("data-dir"):
        raise UsageError("--wal-dir needs --data-dir")
    if args.has("data-dir") and online:
        raise UsageError(f"--data-dir is for a stopped member, {online[0]} for a running one", "Use only one of them")
    save_to = partial(_save_offline if args.has("data-dir") else _save_online, args, recipients_of(args))
    if file is not None:
        say(save_to(file, str(file)))
        return
    if sys.stdout is None or sys.stdout.isatty():
        raise UsageError("- writes the snapshot to standard output, which is a terminal or closed", "Redirect it")
    with failing_on_closed_output("The snapshot is incomplete"):
        report = save_to(sys.stdout.fileno(), "standard output")
    write_stderr(f"{report}\n")


def _format_of(args: ParsedArgs) -> str:
    return args["format"] or ("raftkv" if program_name() == "raftkv" else "etcd")


def targets_of(flags: ParsedArgs, args: ParsedArgs) -> dict[Url, dict[str, Any]]:
    """Member -> the arguments of its client. `args`: `flags` with the ETCDCTL_* variables. Raises StartError."""
    # Without a scheme, the flag --insecure-skip-tls-verify selects TLS, but its variable does not.
    prefers_tls = (
        tls_flags_set(flags) or args["cacert"] or args["cert"] or args["key"] or not args["insecure-transport"]
    )
    scheme = "https" if prefers_tls else "http"
    try:
        urls = [Url.parse(with_scheme(each, scheme).rstrip("/")) for each in endpoints_of(args)]
    except ValueError as error:
        raise UsageError(f"--endpoints: {error}") from None
    tls_url = next((url for url in urls if url.is_tls), None)
    # Checked here so that errors name the flags. A plaintext URL conflicts with TLS flags, but not with variables.
    tls_for(tls_url or urls[0], args if tls_url else flags)
    login = _login(flags, args)
    return {url: client_arguments(args, [str(url)], login) for url in urls}


def _login(flags: ParsedArgs, args: ParsedArgs) -> Login:
    """`args`: `flags` with the variables. Raises StartError."""
    if flags["password"] and not args["user"]:
        raise UsageError("--password needs --user")
    if ":" in args["user"]:  # ETCDCTL_USER=NAME:PASSWORD overrides ETCDCTL_PASSWORD
        args = args.with_values({**args.values, "password": flags["password"]})
    login = login_of(args)
    text = f"{login.user}{login.password}"
    if os.fsencode(text).decode(errors="replace") != text:
        raise UsageError("--user: the name or the password is not UTF-8")
    return login


def _save_online(flags: ParsedArgs, recipients: Recipients, destination: Path | int, name: str) -> str:
    """Returns the report for the user."""
    args = with_environment(flags, os.environ)
    targets = targets_of(flags, args)

    import uvloop

    from raftkv.storage.backend.snapshot.snapshot_file import SnapshotWriter
    from raftkv.tools.snapshot.download import OnlineSave

    is_raftkv = program_name() == "raftkv"
    left = "No partial file was left behind" if isinstance(destination, Path) else "The output is incomplete"
    with (
        translating_storage_errors(f"the snapshot could not be written to {name}", left),
        progress_bar(args, "saving") as progress,
    ):
        download = OnlineSave(
            targets,
            lambda: SnapshotWriter(destination, recipients),
            progress,
            own_format=_format_of(args) == "raftkv",
            allow_stale=args["allow-stale"],
            timeout_s=args["command-timeout"] or None,
        )
        saved = uvloop.run(download.run())
    if saved.warning:
        write_stderr(f"{program_name()}: {saved.warning}\n")  # not "Error:", which scripts look for
    _warn_about_quotas(saved.dropped_quotas)
    return f"Snapshot saved at {name}" + (f": {saved.size_bytes:,} bytes, the SHA-256 matches." if is_raftkv else "")


def _save_offline(args: ParsedArgs, recipients: Recipients, destination: Path | int, name: str) -> str:
    """Returns the report for the user."""
    require_linux("--data-dir")
    from raftkv.system.scratch import remove_on_signal
    from raftkv.tools.snapshot.save import save_offline

    remove_on_signal()
    online = (*(flag.name for flag in CONNECTION_FLAGS), "allow-stale")
    _warn_no_effect((name for name in online if args.has(name)), "with --data-dir")
    with (
        translating_storage_errors(f"the snapshot could not be written to {name}"),
        progress_bar(args, "saving") as progress,
    ):
        saved = save_offline(
            args["data-dir"],
            args["wal-dir"],
            destination,
            progress,
            format_=_format_of(args),
            recipients=recipients,
        )
    _warn_about_quotas(saved.dropped_quotas)
    return _describe_offline(name, saved)


def _warn_about_quotas(dropped: int) -> None:
    if dropped:
        write_stderr(
            f"{program_name()}: warning: etcd's format cannot hold quotas, so the snapshot lacks "
            f"{units.counted(dropped, 'prefix quota')}. Set them again after a restore, or save with --format=raftkv\n"
        )


def _describe_offline(file: str, saved: SavedOffline) -> str:
    text = f"Snapshot saved at {file}: {saved.size_bytes:,} bytes, up to entry {saved.applied} of the log."
    lines = [text, *_describe_log(saved.replayed)]
    if saved.last_term:
        lines.append(f"Its log ends in term {saved.last_term} with entry {saved.applied}.")
    return "\n".join(lines)


def _describe_log(replayed: int) -> list[str]:
    """Reports the entries that were in a stopped member's WAL but not yet in its store."""
    entries = f"{replayed} entr{'y' if replayed == 1 else 'ies'}"
    return [f"Including {entries} from the log that the store did not have yet."] if replayed else []


# --- status -----------------------------------------------------------------------------------------------------------


def status(session: Session) -> None:
    """Raises StartError."""
    from raftkv.tools.snapshot.save import snapshot_status

    args = session.args
    with (
        _input_file(args) as file,
        translating_storage_errors(f"{file} cannot be read"),
        progress_bar(args, "verifying") as progress,
    ):
        found = snapshot_status(file, progress)
    if not found.verified:
        write_stderr("raftkv: this file has no trailing checksum: it is readable, but corruption may go unnoticed\n")
    is_raftkv = program_name() == "raftkv"
    form = args["output"] or args["write-out"] or ("table" if is_raftkv and sys.stdout.isatty() else "simple")
    if form == "table" and is_raftkv:
        _print_table(found)
        return
    _print_as_etcdutl(
        form,
        _Column("hash", "Hash", "hash", found.hash, f"{found.hash:x}"),
        _Column("revision", "Revision", "revision", found.revision),
        _Column("totalKey", "Keys", "total keys", found.total_keys),
        _Column("totalSize", "Size", "total size", found.size_bytes, units.size(found.size_bytes)),
        _Column("version", "Version", "version", found.version),
    )


class _Column(NamedTuple):
    """One value, with its name in each of etcdutl's formats."""

    json_name: str
    field_name: str
    heading: str
    value: int | str
    text: str = ""
    """How the simple and table formats show it, if not as the plain value."""


def _print_as_etcdutl(form: str, *columns: _Column) -> None:
    cells = [each.text or str(each.value) for each in columns]
    if form == "json":
        say(json.dumps({each.json_name: each.value for each in columns}, separators=(",", ":")))
    elif form == "fields":
        say("\n".join(f'"{each.field_name}" : {each.value}' for each in columns))
    elif form == "table":
        from raftkv.cli.output.gotable import table_lines

        say("\n".join(table_lines([each.heading for each in columns], [cells])))
    else:
        say(", ".join(cells))


_WIDE: Final = 1000
"""The screen width to assume for the table. On a narrow screen Rich would truncate the numbers."""


def _print_table(status: SnapshotStatus) -> None:
    from rich.box import ASCII
    from rich.table import Table

    from raftkv.cli.output.pretty import Screen, mark

    table = Table(box=ASCII, show_edge=False)
    cells = {
        "HASH": f"{status.hash:x}",
        "REVISION": str(status.revision),
        "COMPACTED": str(status.compacted_revision) if status.compacted_revision >= 0 else "never",
        "TOTAL KEYS": str(status.total_keys),
        "TOTAL SIZE": units.size(status.size_bytes),
        "VERSION": status.version,
        "SHA-256": "matches" if status.verified else "none",
    }
    for heading in cells:
        table.add_column(heading, justify="right")
    table.add_row(*(mark(cell, "") for cell in cells.values()))
    Screen(width=_WIDE).print(table)


def hashkv(session: Session) -> None:
    """Raises StartError."""
    from raftkv.state.mvcc.errors import MvccError
    from raftkv.tools.snapshot.save import snapshot_hash

    args = session.args
    with (
        _input_file(args) as file,
        translating_storage_errors(f"{file} cannot be read"),
        progress_bar(args, "verifying") as progress,
    ):
        try:
            result = snapshot_hash(file, args["rev"], progress)
        except MvccError as rejection:
            raise StartError(f"{file} cannot be hashed at revision {args['rev']}: {rejection}") from rejection
    _print_as_etcdutl(
        args["output"] or args["write-out"],
        _Column("hash", "Hash", "hash", result.hash),
        _Column("hashRevision", "Hash revision", "hash revision", result.hash_revision),
        _Column("compactRevision", "Compact revision", "compact revision", result.compact_revision),
    )


# --- restore ----------------------------------------------------------------------------------------------------------


def restore(session: Session) -> None:
    """Raises StartError."""
    args = session.args
    with _input_file(args) as file:
        kind, unused = ("directory", "skip-hash-check") if is_directory(file) else ("file", "etcd-wal-dir")
        _warn_no_effect([unused] if args[unused] else [], f"on a {kind}")
        restore_from(args, file, f"from the same {kind}", args["etcd-wal-dir"], args["skip-hash-check"])


def new_member(args: ParsedArgs) -> Config:
    """The configuration of the member that the flags describe. Raises StartError if a restore would reject it."""
    from raftkv.config.loader import load
    from raftkv.tools.snapshot.restore import check_new

    if bool(args["bump-revision"]) != args["mark-compacted"]:
        raise UsageError(
            "--bump-revision and --mark-compacted must be given together",
            "Without both, the revision jumps by itself. To keep revisions and history, pass only --bump-revision=0",
        )
    config = load([f"--{flag.name}={args[flag.name]}" for flag in MEMBER_FLAGS if args.has(flag.name)], {})
    check_new(config)
    return config


def restore_from(
    args: ParsedArgs, file: Path, same: str, etcd_wal_dir: Path | None = None, skip_hash_check: bool = False
) -> None:
    """Create a member from a snapshot. `same` completes the sentence "Restore the others ..."."""
    from raftkv.tools.snapshot.restore import restore as restore_member

    config, bump = new_member(args), args.values.get("bump-revision")
    with (
        translating_storage_errors(f"cannot restore {file} to {config.data_dir}", "No partial data was left behind"),
        progress_bar(args, "restoring") as progress,
    ):
        restored = restore_member(
            config,
            file,
            etcd_wal_dir=etcd_wal_dir,
            skip_hash_check=skip_hash_check,
            bump=bump,
            progress=progress,
        )
    report = f"{_describe_restored(config.data_dir, config.name, restored, bump, same)}\n"
    if program_name() == "raftkv":
        write_stdout(report)
    else:  # etcd's tools print nothing to stdout, and log each member
        added = (f"added member {each.id:x} with peer URLs {','.join(each.peer_urls)}\n" for each in restored.members)
        write_stderr("".join(added) + report)


def _describe_restored(data_dir: Path, name: str, restored: Restored, bump: int | None, same: str) -> str:
    compacted = f", compacted at {restored.compacted_revision}" if restored.compacted_revision >= 0 else ""
    size = len(restored.members)
    place = "its only member" if size == 1 else f"one of {size}"
    identity = f"member {restored.member_id:x} ({name}) of cluster {restored.cluster_id:x}"
    lines = [f"{data_dir} is now {identity}, {place}, at revision {restored.revision}{compacted}."]
    lines += _describe_log(restored.replayed)
    if bump is None:
        lines.append(WILL_JUMP)
    if restored.same_cluster:
        lines.append(
            "The new cluster has the same id as the one that the snapshot comes from. Stop all members of the old one, "
            "or restore all members again with another --initial-cluster-token."
        )
    others = "" if size == 1 else f"Restore the others {same}, then start them all. "
    flags = f"--name={shlex.quote(name)} --data-dir={shlex.quote(str(data_dir))}"
    lines.append(f"{others}Start it: {'raftkv serve' if program_name() == 'raftkv' else 'etcd'} {flags} ...")
    return "\n".join(lines)

"""`raftkv salvage`: saves what is intact in corrupt data. `raftkv.tools.snapshot.salvage` does the work."""

from __future__ import annotations

import base64
import json
import shlex
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftkv.cli.commands.backup import scratch_parent
from raftkv.cli.commands.snapshot import WILL_JUMP, new_member
from raftkv.cli.commands.tables.backups import RESTORE_FLAGS
from raftkv.cli.framework.failures import translating_storage_errors
from raftkv.cli.framework.flags import see_help
from raftkv.cli.framework.progress import progress_bar
from raftkv.cli.output.stdio import write_stdout
from raftkv.display.escape import visible_line
from raftkv.errors import StartError, UsageError
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import exists, is_directory
from raftkv.system.scratch import remove_on_signal, scratch_directory
from raftkv.tools.snapshot.restore import restore
from raftkv.tools.snapshot.salvage import Report, salvage_snapshot
from raftkv.tools.snapshot.salvage_sources import Source

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session
    from raftkv.config.model import Config

_HELP: Final = see_help("salvage")


def run(session: Session) -> None:
    """Raises StartError if nothing was written."""
    args, sources = session.args, _sources(session)
    member, bump = _member(session), args.values.get("bump-revision")
    output = Path(args["snapshot"]) if member is None else MemberPaths(member.data_dir).member
    if member is None and exists(output):
        raise StartError(f"{output} exists, and a salvage never overwrites data", "Pass a new file with --snapshot")
    for source in sources:
        if is_directory(source.path) and output.resolve().is_relative_to(MemberPaths(source.path).member.resolve()):
            raise StartError(f"{output} is among the files of a source, which are only read", "Choose another place")
    remove_on_signal()
    with (
        translating_storage_errors("cannot salvage", "The sources are unchanged"),
        scratch_directory("restore", scratch_parent(output)) as scratch,
    ):
        path = output if member is None else scratch / "snapshot.db"
        with progress_bar(args, "salvaging") as progress:
            report = salvage_snapshot(sources, path, scratch, progress, disable_auth=args["disable-auth"])
        if member is not None:
            with progress_bar(args, "restoring") as progress:
                restore(member, path, bump=bump, progress=progress)
    write_stdout(_as_json(report) if args["output"] == "json" else _as_text(report, output, member, bump))


def _sources(session: Session) -> list[Source]:
    paths, wal_dirs = (
        [Path(each) for each in session.arguments],
        [Path(each) for each in session.args["source-wal-dir"]],
    )
    for path in (*paths, *wal_dirs):
        if not exists(path):
            raise StartError(f"{path} does not exist", "Check the path")
    directories = list(filter(is_directory, paths))
    if wal_dirs and len(wal_dirs) != len(directories):
        raise UsageError("--source-wal-dir must be given once for each data directory, in the same order", _HELP)
    wal_dir_of = dict(zip(directories, wal_dirs, strict=False))
    return [Source(path, wal_dir_of.get(path)) for path in dict.fromkeys(paths)]


def _member(session: Session) -> Config | None:
    args = session.args
    if args.has("snapshot"):
        if given := [f"--{flag.name}" for flag in RESTORE_FLAGS if args.has(flag.name)]:
            raise UsageError(f"--snapshot only writes a file, so {given[0]} does not apply", _HELP)
        return None
    if not args.has("data-dir"):
        raise UsageError("expected --data-dir for a new member, or --snapshot for a file", _HELP)
    return new_member(args)


def _as_json(report: Report) -> str:
    losses = report.losses
    fields = {
        "revision": report.revision,
        "keys": report.live_keys,
        "is_whole": not any(losses.rank),
        "lost_history_before": losses.history_before,
        "lost_keys": [base64.b64encode(key).decode() for key in losses.keys],
        "unconfirmed_keys": [base64.b64encode(key).decode() for key in losses.unconfirmed_keys],
        "lost_entries": losses.entries,
        "problems": losses.problems,
    }
    return json.dumps(fields) + "\n"


def _as_text(report: Report, output: Path, member: Config | None, bump: int | None) -> str:
    losses = report.losses
    lines = [f"Salvaged {report.live_keys:,} keys at revision {report.revision}."]
    for label, keys in (("Lost key", losses.keys), ("Possibly outdated or deleted key", losses.unconfirmed_keys)):
        lines += [f"{label}: {visible_line(key.decode(errors='backslashreplace'))}" for key in keys]
    if losses.entries:
        lines.append(f"Lost log entries: {losses.entries:,}. Their puts and deletes are missing from the result.")
    lines += [f"Warning: {visible_line(each)}." for each in losses.problems]
    if member is not None and bump is None:
        lines.append(WILL_JUMP)
    elif losses.history_before:
        lines.append(f"History is compacted up to revision {losses.history_before}, so its watchers will list again.")
    if not any(losses.rank):
        lines.append("Nothing that these sources had is lost.")
    if member is None:
        lines.append("Restore every member from it, with its usual settings but a new --data-dir (and --wal-dir):")
        lines.append(f"raftkv snapshot restore {shlex.quote(str(output))}")
    else:
        lines.append("Start the new member with its usual settings, but with these directories:")
        flags = [f"--name={member.name}", f"--data-dir={member.data_dir}", f"--wal-dir={member.wal_dir}"]
        lines.append(shlex.join(["raftkv", "serve", *flags]))
    return "\n".join(lines) + "\n"

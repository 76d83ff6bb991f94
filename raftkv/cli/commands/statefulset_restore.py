"""`raftkv statefulset restore`: makes a snapshot of its source. `raftkv.tools.statefulset.restore_sender` sends it."""

from __future__ import annotations

import asyncio
import os
import shutil
from pathlib import Path
from typing import TYPE_CHECKING

from raftkv.cli.commands.backup import restore_point, time_text
from raftkv.cli.commands.encryption import identities_of
from raftkv.cli.framework.connection import tls_for
from raftkv.cli.framework.failures import translating_storage_errors
from raftkv.cli.output.stdio import write_stderr, write_stdout
from raftkv.config.urls import Url, with_scheme
from raftkv.errors import StartError, UsageError
from raftkv.storage.backend.snapshot.snapshot_file import file_chunks
from raftkv.storage.encryption import HEAD_BYTES, is_encrypted
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import exists, is_directory
from raftkv.system.scratch import remove_on_signal, scratch_directory
from raftkv.tools.backup.catalog import read_restorable
from raftkv.tools.backup.choice import choose
from raftkv.tools.backup.replay import make_snapshot
from raftkv.tools.backup.targets import open_target
from raftkv.tools.snapshot.save import save_offline
from raftkv.tools.statefulset.pods import Pods
from raftkv.tools.statefulset.restore_sender import Sender

if TYPE_CHECKING:
    from raftkv.cli.framework.flags import ParsedArgs
    from raftkv.cli.framework.session import Session


def restore(session: Session) -> None:
    args, sender = session.args, _sender(session.args)
    source = args.positional[0]
    remove_on_signal()
    with translating_storage_errors(f"cannot restore {source}"), scratch_directory("restore", None) as scratch:
        # The source is read only once pod 0 wants it: a cluster that has its data may outlive the source.
        if asyncio.run(sender.send(None)) and asyncio.run(sender.send(_snapshot(args, scratch / "snapshot.db"))):
            write_stdout(f"The first member has restored {source}. The others now join it.\n")
        else:
            write_stdout("The cluster serves, so there is nothing to restore.\n")


def _sender(args: ParsedArgs) -> Sender:
    url = Url.parse(Pods.from_environment(os.environ).peer_url(0))
    if not args["endpoints"]:
        raise UsageError("--endpoints is missing", "Specify the members, to find out whether the cluster serves")
    try:
        urls = [Url.parse(with_scheme(each, url.scheme)) for each in args["endpoints"]]
    except ValueError as why:
        raise UsageError(f"--endpoints: {why}") from None
    endpoints = {each: tls_for(each, args) for each in urls}
    try:
        port = Url.parse(os.environ.get("RAFTKV_RESTORE_URL", "")).port
    except ValueError as why:
        raise UsageError(f"RAFTKV_RESTORE_URL: {why}", "Use the Helm chart of this release, which sets it") from None
    return Sender(url, tls_for(url, args), endpoints, port, lambda text: write_stderr(f"{text}\n"))


def _snapshot(args: ParsedArgs, scratch_file: Path) -> Path:
    """The source itself if it is a plain snapshot, and otherwise `scratch_file`."""
    source, path, identities = args.positional[0], Path(args.positional[0]), identities_of(args)
    is_member = exists(MemberPaths(path).member)
    if "://" in source or (is_directory(path) and not is_member):
        wanted, target = restore_point(args.values.get("to")), open_target(source)
        history, work_dir = args.values.get("history"), scratch_file.parent
        chosen = choose(target, read_restorable(target), history, wanted, work_dir, identities, time_text)
        made = make_snapshot(target, chosen, wanted, scratch_file, None, identities)
        write_stderr(f"Restoring revision {made.revision} of the backup.\n")
        return scratch_file
    if not exists(path):
        raise StartError(f"{source} does not exist", "Specify a snapshot, or the directory of a continuous backup")
    for flag in filter(args.has, ("to", "history")):
        raise UsageError(f"--{flag} is only for a continuous backup, which {source} is not")
    if is_member:
        copy = shutil.copytree(path, scratch_file.with_name("data"))  # opening it writes
        saved = save_offline(copy, None, scratch_file)
        write_stderr(f"Restoring the member's data, up to entry {saved.applied} of its log.\n")
        return scratch_file
    with path.open("rb") as file:
        head = file.read(HEAD_BYTES)
    if not head:
        raise StartError(f"{source} is empty", "Use another snapshot")
    if not is_encrypted(head):
        return path
    with scratch_file.open("wb") as plain:
        identities.decrypt(file_chunks(path), plain.write, source)
    return scratch_file

"""A restore drill: a snapshot taken under load is restored to a separate member, which must have the cluster's data.

It works with the tools of both raftkv and etcd.
"""

from __future__ import annotations

import asyncio
import functools
import json
import random
import shutil
import subprocess
from pathlib import Path
from typing import Final

from chaos.faults.operations import REQUEST_TIMEOUT_S, Context
from chaos.faults.plan import Step
from chaos.harness.admin import TIMEOUT_S, GaveUpError
from chaos.harness.hosts import KILL_WITH_PARENT, LOOPBACK
from chaos.harness.member import Member, free_port
from chaos.harness.programs import REPOSITORY, environment
from raftkv.client import EtcdError, HashKV, Unavailable
from raftkv.system.launcher.command import MemberConfig
from raftkv.system.launcher.process import Process

_NAME: Final = "drill"
_POLL_S: Final = 0.2


async def restore_backup(context: Context, _step: Step, _victim: Member) -> str:
    """Saves a snapshot from any available member, restores it, starts a member on the result, and compares the
    hashes."""
    directory = context.directory / _NAME
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    try:
        file = directory / "backup.db"
        maintenance = context.admin.client.maintenance
        await context.admin.until_done(lambda: maintenance.snapshot(file), REQUEST_TIMEOUT_S)
        revision = await compare(context, file)
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    context.drills.append(revision)
    return f"a backup of revision {revision:,} was restored and compared"


async def compare(context: Context, file: Path) -> int:
    """Starts a member on this snapshot, in the file's directory, and records it if its hash is not the cluster's.
    Returns the snapshot's revision. Raises GaveUpError."""
    status = json.loads(await _tool(context, "status", str(file), "-w", "json"))
    revision = int(status["revision"])
    restored = await _restored(context, file, revision)
    original = await context.admin.until_done(lambda: _intact_hash(context, revision), REQUEST_TIMEOUT_S)
    assert original is not None
    if original.compact_revision < restored.compact_revision == revision:
        # As in etcd, a member that has compacted at a revision responds with the hash that it had there before.
        raise GaveUpError(f"revision {revision} is the compact revision, so its hashes cannot be compared")
    if (restored.hash, restored.compact_revision) != (original.hash, original.compact_revision):
        context.backup_violations.append(
            f"a backup at revision {revision} was restored: its hash is {restored.hash:#010x} (compacted at"
            f" {restored.compact_revision}), the cluster's {original.hash:#010x}"
            f" (compacted at {original.compact_revision})"
        )
    return revision


async def _intact_hash(context: Context, revision: int) -> HashKV:
    """The hash of a member that the run has not corrupted. That of a corrupt one may differ until it notices, which is
    what HashKV is for. Raises EtcdError."""
    corrupt = set(context.corrupt)
    intact = [member.endpoint for member in context.cluster.members if member.name not in corrupt]
    # Otherwise the member that gave the snapshot is best: another may have applied more compactions, or fewer.
    found = await context.admin.client.maintenance.hash_kv(revision, random.choice(intact) if corrupt else None)
    if context.corrupt.keys() - corrupt:
        raise Unavailable("a member was corrupted during the call")
    return found


async def _tool(context: Context, *words: str) -> str:
    """Runs the program's `snapshot` command."""
    return await run(*context.config.program.restore[:-1], *words)


async def run(*command: str) -> str:
    """Returns the command's output. Raises GaveUpError."""
    done = await asyncio.to_thread(
        lambda: subprocess.run(command, capture_output=True, text=True, cwd=REPOSITORY, env=environment())
    )
    if done.returncode:
        raise GaveUpError(f"`{' '.join(command)}` exited with code {done.returncode}: {done.stderr.strip()[-300:]}")
    return done.stdout


@functools.cache
def _urls() -> tuple[str, str]:
    """The client URL and the peer URL. All drills share them, or a long run would use up the ports."""
    return f"http://{LOOPBACK}:{free_port()}", f"http://{LOOPBACK}:{free_port()}"


async def _restored(context: Context, file: Path, revision: int) -> HashKV:
    """The hash of the restored member at this revision."""
    client_url, peer_url = _urls()
    config = MemberConfig(_NAME, file.parent / "data", client_url, peer_url, f"{_NAME}={peer_url}", token=_NAME)
    keeps_history = () if context.config.program.subject == "etcd" else ("--bump-revision=0",)
    await _tool(context, "restore", str(file), *config.restore_flags(), *keeps_history)
    process = Process(_NAME, file.parent / "log", cwd=REPOSITORY)
    process.spawn([*KILL_WITH_PARENT, *context.config.program.command, *config.flags()], environment())
    client = context.access._replace(ca=None).client(client_url, TIMEOUT_S)
    try:
        give_up_s = context.now_s() + REQUEST_TIMEOUT_S
        while True:
            try:
                return await client.maintenance.hash_kv(revision)
            except EtcdError as error:
                if context.now_s() > give_up_s or not process.is_running:
                    context.backup_violations.append(f"a restored backup did not start: {error}\n{process.log_tail(4)}")
                    raise GaveUpError(f"the restored member did not respond: {error}") from error
            await asyncio.sleep(_POLL_S)
    finally:
        await client.close()
        await asyncio.to_thread(process.stop)

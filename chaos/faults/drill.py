"""A restore drill: a backup taken under load becomes a member of its own, which must have the cluster's data.

Works with raftkv's and with etcd's tools. Owns the restored member and its files.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from chaos.faults.operations import WITHIN_S, Site
from chaos.faults.plan import Step
from chaos.harness.admin import TIMEOUT_S, GaveUpError
from chaos.harness.member import STOP_TIMEOUT_S, Member, free_ports
from chaos.harness.names import DIES_WITH_US, LOOPBACK
from chaos.harness.programs import REPOSITORY, clean_environment
from raftkv.client import EtcdError, HashKV

_NAME: Final = "drill"
_POLL_S: Final = 0.2


async def restore_backup(site: Site, _step: Step, _victim: Member) -> str:
    """Saves a snapshot of a member that answers, restores it, starts what came out, and compares the hashes."""
    directory = site.directory / _NAME
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    try:
        file = directory / "backup.db"
        maintenance = site.admin.client.maintenance
        await site.admin.until_done(lambda: maintenance.snapshot(file), WITHIN_S)
        status = json.loads(await _tool(site, "status", str(file), "-w", "json"))
        revision = int(status["revision"])
        restored = await _restored(site, file, revision)
        kept = await site.admin.until_done(lambda: maintenance.hash_kv(revision), WITHIN_S)
        assert kept is not None
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    site.drills.append(revision)
    if (restored.hash, restored.compact_revision) != (kept.hash, kept.compact_revision):
        site.broken.append(
            f"a backup at revision {revision} was restored: its hash is {restored.hash:#010x} (compacted at"
            f" {restored.compact_revision}), the cluster's {kept.hash:#010x} (compacted at {kept.compact_revision})"
        )
    return f"a backup of revision {revision:,} was restored and compared"


async def _tool(site: Site, *words: str) -> str:
    """Runs the program's `snapshot` command."""
    command = [*site.launch.program.restore[:-1], *words]
    return await asyncio.to_thread(_run, command)


def _run(command: Sequence[str]) -> str:
    done = subprocess.run(command, capture_output=True, text=True, cwd=REPOSITORY, env=clean_environment())
    if done.returncode:
        raise GaveUpError(f"`{' '.join(command)}` ended with {done.returncode}: {done.stderr.strip()[-300:]}")
    return done.stdout


async def _restored(site: Site, file: Path, revision: int) -> HashKV:
    """The hash of the restored member at this revision."""
    client_port, peer_port = free_ports(2)
    client_url, peer_url = f"http://{LOOPBACK}:{client_port}", f"http://{LOOPBACK}:{peer_port}"
    data = file.parent / "data"
    own = [
        f"--name={_NAME}",
        f"--data-dir={data}",
        f"--initial-cluster={_NAME}={peer_url}",
        f"--initial-advertise-peer-urls={peer_url}",
        "--initial-cluster-token=drill",
    ]
    await _tool(site, "restore", str(file), *own)
    urls = [f"--listen-client-urls={client_url}", f"--advertise-client-urls={client_url}"]
    command = [*DIES_WITH_US, *site.launch.program.command, *own, *urls, f"--listen-peer-urls={peer_url}"]
    with (file.parent / "log").open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log, cwd=REPOSITORY, env=clean_environment())
    client = site.access._replace(ca=None).client(client_url, TIMEOUT_S)
    try:
        give_up_s = site.now_s() + WITHIN_S
        while True:
            try:
                return await client.maintenance.hash_kv(revision)
            except EtcdError as error:
                if site.now_s() > give_up_s or process.poll() is not None:
                    tail = (file.parent / "log").read_text(errors="replace")[-600:]
                    site.broken.append(f"a restored backup did not start: {error}\n{tail}")
                    raise GaveUpError(f"the restored member did not answer: {error}") from error
            await asyncio.sleep(_POLL_S)
    finally:
        await client.close()
        process.terminate()
        try:
            await asyncio.to_thread(process.wait, STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()

"""A cluster that is recreated at the same address, and a backup service in this process that can be killed."""

from __future__ import annotations

import asyncio
import io
import json
import shutil
import threading
from contextlib import closing, redirect_stdout, suppress
from pathlib import Path

from raftkv.client import AsyncClient, Client
from raftkv.tools.backup.health import Health
from raftkv.tools.backup.service import Schedule, Service
from raftkv.tools.backup.targets.directory import DirectoryTarget
from raftkv.tools.snapshot.save import snapshot_hash
from tests.support.cli import run_raising
from tests.support.processes import Server
from tests.support.waiting import wait_until

HOUR_S = 3600


class Histories:
    """The successive single-node clusters at one address, all with the same id."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.hashes: list[dict[int, int]] = []
        """For each of them: revision -> HashKV, as the member reported it."""
        self._record({})

    @property
    def revision(self) -> int:
        return max(self.hashes[-1])

    def write(self, count: int) -> None:
        with Client(self.server.endpoint, timeout=60) as client:
            for _ in range(count):
                revision = client.put(f"k{self.revision % 5}", f"{len(self.hashes)}/{self.revision}").revision
                self.hashes[-1][revision] = client.maintenance.hash_kv(revision).hash

    def recreate(self, snapshot: Path | None = None, hashes: dict[int, int] | None = None, *more: str) -> None:
        """Empty, or restored from a snapshot of the history with these hashes, and with more flags."""
        self.server.kill9()
        shutil.rmtree(self.server.data_dir)
        if snapshot is not None:
            flags = [each for each in self.server.command() if each.startswith(("--name", "--data-dir", "--initial-"))]
            assert run_raising("snapshot", "restore", str(snapshot), *flags, *more) == 0
        self.server.start()
        self._record(hashes or {})

    def force_new_cluster(self, *flags: str) -> None:
        self.server.kill9()
        self.server._extra_flags = ("--force-new-cluster", *flags)
        self.server.start()
        self.server._extra_flags = ()
        self._record(self.hashes[-1])

    def _record(self, earlier: dict[int, int]) -> None:
        with Client(self.server.endpoint, timeout=60) as client:
            # Once it has had a reader, a sole voter keeps its log, as the members of a larger cluster do.
            with closing(client.maintenance.log()) as chunks:
                revision = next(chunks).revision
            kept = {each: hash_ for each, hash_ in earlier.items() if each < revision}
            self.hashes.append(kept | {revision: client.maintenance.hash_kv(revision).hash})


class _Killed(Exception):
    pass


class _KillableTarget(DirectoryTarget):
    """After `changes_left` files were written or deleted, every change fails, which simulates SIGKILL."""

    changes_left = float("inf")

    def claim(self) -> None:
        """The lock would last as long as this process."""

    def put(self, name, data) -> None:
        self._count()
        super().put(name, data)

    def delete(self, names) -> None:
        for name in names:
            self._count()
            super().delete([name])

    def _count(self) -> None:
        self.changes_left -= 1
        if self.changes_left < 0:
            raise _Killed


class LocalBackup:
    """`raftkv backup` for one directory."""

    def __init__(self, directory: Path, endpoint: str, recipients: tuple[str, ...] = ()) -> None:
        self.path = directory / "target"
        self.path.mkdir(exist_ok=True)
        self.snapshot = directory / "restored.db"
        self._endpoint = endpoint
        self._recipients = recipients
        self._thread: threading.Thread | None = None
        self._failure: BaseException | None = None

    @property
    def is_running(self) -> bool:
        return self._thread is not None

    def start(self, base_every_s: float = HOUR_S, keep_s: float = HOUR_S, *, once: bool = False) -> None:
        self._target, self._stop, self.health = _KillableTarget(str(self.path)), threading.Event(), Health()
        work = self._work(Schedule(0.05, base_every_s, keep_s), once)
        self._thread = threading.Thread(target=asyncio.run, args=(work,))
        self._thread.start()

    async def _work(self, schedule: Schedule, once: bool) -> None:
        try:
            async with AsyncClient(self._endpoint) as client:
                service = Service(client, self._target, schedule, self.health, recipients=self._recipients)
                running = asyncio.create_task(service.run(once=once))
                while not running.done() and not self._stop.is_set():
                    await asyncio.sleep(0.02)
                running.cancel()
                with suppress(asyncio.CancelledError):
                    await running
        except* _Killed:
            pass
        except* Exception as failure:
            self._failure = failure

    def run_once(self) -> None:
        self.start(once=True)
        self.kill(after_changes=HOUR_S)

    def kill(self, after_changes: int = 0) -> None:
        """With `after_changes` the service must have something to write."""
        if self._thread is None:
            return
        self._target.changes_left = after_changes
        try:
            if after_changes:
                wait_until("the service has stopped", lambda: not self._thread.is_alive(), 60)
        finally:
            self._stop.set()
            self._thread.join()
            self._thread = None
        if self._failure is not None:
            raise self._failure

    def command(self, subcommand: str, *flags: str) -> str:
        """Its output. Raises StartError."""
        with redirect_stdout(io.StringIO()) as output:
            assert run_raising("backup", subcommand, str(self.path), *flags) == 0
        return output.getvalue()

    def listed(self) -> list[dict]:
        return json.loads(self.command("list", "-o", "json"))

    def restored(self, *flags: str) -> tuple[int, int]:
        """(revision, HashKV) of what these flags restore to `snapshot`."""
        self.command("restore", f"--snapshot={self.snapshot}", *flags)
        found = snapshot_hash(self.snapshot)
        return found.hash_revision, found.hash

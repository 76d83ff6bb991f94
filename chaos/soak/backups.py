"""The backup service of a soak, and the restore at its end."""

from __future__ import annotations

import asyncio
import sys
from typing import Final

from chaos.checkers.verdict import Verdict, verdict
from chaos.faults import drill
from chaos.faults.operations import REQUEST_TIMEOUT_S, Context
from chaos.harness.access import password_of
from chaos.harness.admin import ROOT, GaveUpError
from chaos.harness.hosts import KILL_WITH_PARENT, LOOPBACK
from chaos.harness.member import free_port, scrape
from chaos.harness.programs import REPOSITORY, environment
from raftkv.system.launcher.process import Process

CATCH_UP_TIMEOUT_S: Final = 120.0
_COMMAND: Final = (sys.executable, "-m", "raftkv", "backup")
_POLL_S: Final = 0.5


class Backups:
    def __init__(self, context: Context) -> None:
        self._context = context
        self.target: Final = context.directory / "backups"
        self._address = f"{LOOPBACK}:{free_port()}"
        self._process = Process("backup", context.directory / "backup.log", cwd=REPOSITORY)

    def pid(self) -> int:
        return self._process.pid if self._process.is_running else 0

    def start(self, period_s: int) -> None:
        """A snapshot is taken in every period, and expires after the next."""
        self.target.mkdir()
        flags = (
            f"--endpoints={','.join(f'https://{member.endpoint}' for member in self._context.cluster.members)}",
            f"--cacert={self._context.access.ca}",
            f"--user={ROOT}",
            f"--base-every={period_s}s",
            f"--keep={period_s}s",
            f"--verify-every={max(5 * period_s, 60)}s",
            f"--work-dir={self._context.directory}",
            f"--listen-metrics={self._address}",
        )
        command = [*KILL_WITH_PARENT, *_COMMAND, "run", str(self.target), *flags]
        self._process.spawn(command, environment() | {"ETCDCTL_PASSWORD": password_of(ROOT)})

    def stop(self) -> None:
        self._process.stop()

    async def finish(self) -> Verdict:
        """Stops the service once it has a last write. Then verifies the backup, and restores it to a member."""
        law = "the last backup verifies, and restores to the cluster's data"
        context, file = self._context, self._context.directory / "restored" / "backup.db"
        file.parent.mkdir()
        try:
            revision = await self._catch_up()
            await asyncio.to_thread(self.stop)
            await drill.run(*_COMMAND, "verify", str(self.target), "--full", f"--work-dir={file.parent}")
            await drill.run(*_COMMAND, "restore", str(self.target), f"--snapshot={file}")
            restored = await drill.compare(context, file)
        except GaveUpError as error:
            return verdict("soak", law, "nothing", [str(error), *context.backup_violations])
        behind = [f"it ends at revision {restored}, the cluster at {revision}"] if restored < revision else []
        return verdict("soak", law, f"revision {restored:,}", [*behind, *context.backup_violations])

    async def _catch_up(self) -> int:
        """Returns the revision of a new write. Raises GaveUpError."""
        admin, now_s = self._context.admin, self._context.now_s
        put = await admin.until_done(lambda: admin.client.put("after/backup", "last"), REQUEST_TIMEOUT_S)
        assert put is not None
        give_up_s = now_s() + CATCH_UP_TIMEOUT_S
        while self._process.is_running and now_s() < give_up_s:
            metrics = await asyncio.to_thread(scrape, self._address)
            if metrics.one("raftkv_backup_verify_failed"):
                raise GaveUpError(f"the service's own verification failed\n{self._process.log_tail()}")
            if (metrics.one("raftkv_backup_revision") or 0) >= put.revision:
                return put.revision
            await asyncio.sleep(_POLL_S)
        what = f"did not reach revision {put.revision}" if self._process.is_running else "has exited"
        raise GaveUpError(f"the service {what}\n{self._process.log_tail()}")

"""Whatever `backup list` offers and `verify` accepts restores to the right state, whatever happened before.

A seed fixes the order and the sizes of the events. RAFTKV_BACKUP_SEEDS=1,2,3 runs others.
"""

from __future__ import annotations

import os
import random
import time
from contextlib import suppress
from datetime import UTC, datetime

import pytest

from raftkv.tools.backup.errors import BackupError, SkippedRevision
from tests.e2e.backup.support import HOUR_S, Histories, LocalBackup
from tests.support.waiting import wait_until

SEEDS = [int(each) for each in os.environ.get("RAFTKV_BACKUP_SEEDS", "1,2").split(",")]
SHORT_KEEP_S = 1


class Scenario:
    def __init__(self, seed: int, histories: Histories, backup: LocalBackup) -> None:
        self.random, self.histories, self.backup = random.Random(seed), histories, backup
        self.promises: list[tuple[float, int, int]] = []
        """(time, revision, HashKV): the backup had this state, and it was still the cluster's at that time."""
        self.kept_since = 0.0
        """Retention was allowed to delete what is older."""

    def run(self) -> None:
        events = [self.write, self.idle, self.kill_service, self.recreate, self.restore, self.force_new_cluster]
        events += [self.recreate_unseen, self.kill_service]
        self.random.shuffle(events)
        self.write()
        for event in events:
            print(event.__name__)
            event()
            self.check()

    def catch_up(self) -> None:
        if not self.backup.is_running:
            self.backup.start(base_every_s=self.random.choice((0.5, HOUR_S)))
        started_s, state = time.time(), (self.histories.revision, self.histories.hashes[-1][self.histories.revision])
        # Not health.revision, which waits for a confirmation: `list` must know the newest revision without one.
        wait_until("list has the newest revision", lambda: self._newest() == state, 60)
        self.promises.append((started_s, *state))

    def _newest(self) -> tuple[int, int] | None:
        rows = self.backup.listed()
        is_current = rows and rows[-1]["to_revision"] == self.histories.revision
        return self.backup.restored(f"--history={rows[-1]['history']}") if is_current else None

    def write(self) -> None:
        for _ in range(self.random.randint(2, 4)):
            self.histories.write(self.random.randint(1, 4))
            self.catch_up()

    def idle(self) -> None:
        """With a short window: snapshots of an unchanged store must expire, and last states must not."""
        self.catch_up()
        self.backup.kill()
        started_s, kept = time.time(), [row for row in self.backup.listed()[:-1] if row["is_last_state"]]
        self.backup.start(base_every_s=0.5, keep_s=SHORT_KEEP_S)

        def has_expired() -> bool:
            return self.backup.listed()[-1]["from_time"] > started_s + 1

        wait_until("snapshots of the idle cluster expire", has_expired, 60)
        self.backup.kill()
        self.kept_since = time.time() - SHORT_KEEP_S
        rows = self.backup.listed()
        assert rows[-1]["from_time"] <= self.kept_since, "the retention period is intact"
        assert all(row in rows for row in kept)

    def kill_service(self) -> None:
        self.histories.write(self.random.randint(1, 4))
        self.backup.start(base_every_s=0.1)
        self.histories.write(self.random.randint(1, 9))
        self.backup.kill(after_changes=self.random.randint(1, 6))

    def recreate(self) -> None:
        self.catch_up()
        self.histories.recreate()
        self.write()

    def recreate_unseen(self) -> None:
        """The clusters have the same terms, and each is further than the last when the service returns. The backup
        ends with a snapshot the first time, and with a log file the second time."""
        for at in range(3):
            self.backup.kill()
            self.histories.recreate()
            self.histories.write(12 * at + self.random.randint(1, 4))
            self.catch_up()
            if at:
                self.histories.write(1)
                self.catch_up()

    def restore(self) -> None:
        row = self.random.choice(self.backup.listed())
        to = self._revision_in(row)
        revision, hash_ = self.backup.restored(f"--history={row['history']}", f"--to={to}")
        hashes = next(each for each in self.histories.hashes if each.get(revision) == hash_)
        if self.random.random() < 0.5:
            self.catch_up()
            self.backup.restored(f"--history={row['history']}", f"--to={to}")
        self.histories.recreate(self.backup.snapshot, hashes, *self.random.choice(((), ("--bump-revision=0",))))
        self.write()

    def force_new_cluster(self) -> None:
        self.catch_up()
        self.histories.force_new_cluster()
        self.write()

    def check(self) -> None:
        self.backup.kill()
        self.backup.command("verify")
        rows = self.backup.listed()
        for row in rows:
            self._check_row(row)
        if any(row["is_last_state"] for row in rows[:-1]):
            with pytest.raises(BackupError, match="last states"):
                self.backup.restored()
        else:
            assert self.backup.restored()[0] == rows[-1]["to_revision"], "list names the newest revision"
        self._check_without_history(rows, self.random.choice(list(self.random.choice(self.histories.hashes))))
        for time_s, revision, hash_ in self.random.sample(self.promises, 2):
            if time_s >= self.kept_since:
                assert (revision, hash_) in self._states(rows, revision), "nothing in the window is lost"
        self.backup.command("verify", "--full")

    def _revision_in(self, row: dict) -> int:
        """One that its cluster has had: most numbers lie within a jump."""
        last = self.backup.restored(f"--history={row['history']}", f"--to={row['to_revision']}")
        hashes = next(each for each in self.histories.hashes if last in each.items())
        return self.random.choice([each for each in hashes if row["from_revision"] <= each <= row["to_revision"]])

    def _check_row(self, row: dict) -> None:
        first, last, history = row["from_revision"], row["to_revision"], f"--history={row['history']}"
        revisions = sorted({first, self._revision_in(row), last})
        states = [self.backup.restored(history, f"--to={each}") for each in revisions]
        assert [revision for revision, _ in states] == revisions
        times = {datetime.fromtimestamp(row[each], UTC).isoformat() for each in ("from_time", "to_time")}
        states += [self.backup.restored(history, f"--to={each}") for each in times]
        assert any(set(states) <= hashes.items() for hashes in self.histories.hashes), "all are states of one cluster"

    def _check_without_history(self, rows: list[dict], revision: int) -> None:
        states = self._states(rows, revision)
        if len(states) == 1:
            assert {self.backup.restored(f"--to={revision}")} == states
        else:
            with pytest.raises(BackupError, match="several histories" if states else "the backup|has skipped"):
                self.backup.restored(f"--to={revision}")

    def _states(self, rows: list[dict], revision: int) -> set[tuple[int, int]]:
        states = set()
        for row in rows:
            if row["from_revision"] <= revision <= row["to_revision"]:
                with suppress(SkippedRevision):
                    states.add(self.backup.restored(f"--history={row['history']}", f"--to={revision}"))
        return states


@pytest.mark.slow
@pytest.mark.parametrize("seed", [SEEDS[0], *(pytest.param(each, marks=pytest.mark.nightly) for each in SEEDS[1:])])
def test_whatever_is_listed_and_verified_restores_to_the_right_state(raftkv_server, local_backup, seed):
    Scenario(seed, Histories(raftkv_server), local_backup).run()

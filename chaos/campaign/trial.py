"""One trial: corrupt a member while the others take writes, read everything from it, and classify what happened."""

from __future__ import annotations

import asyncio
import random
import re
from contextlib import suppress
from typing import Final

from chaos.campaign.model import KEPT_REVISIONS, SETUP_TIMEOUT_S
from chaos.campaign.reads import WrongResponseError, read_everything, read_keys
from chaos.campaign.results import Outcome, Result
from chaos.campaign.testbed import CHECK_INTERVAL_S, RECOVERY_TIMEOUT_S, Testbed
from chaos.faults import disk
from chaos.faults.disk import Moment
from chaos.harness.admin import Admin, GaveUpError
from chaos.harness.member import Member
from raftkv.client import AsyncClient, EtcdError

WRITES_BEFORE: Final = 10
"""Among these, a disk may lose one."""
WRITE_INTERVAL_S: Final = 0.15
WRITE_TIMEOUT_S: Final = 2.0
_POLL_S: Final = 0.5
_REPAIR: Final = re.compile(r"^.*\b(repair|torn\b|restoring corrupt).*$", re.MULTILINE)
"""A line in the log of raftkv or etcd that shows that it noticed the corruption, and acted."""
_GO_SIGNAL: Final = "[signal SIG"
"""Go catches a fatal signal, prints this, and exits with code 2."""


class Trial:
    def __init__(self, testbed: Testbed, rng: random.Random, number: int, *, is_control: bool) -> None:
        """A control trial does everything except the corruption."""
        self._testbed = testbed
        self._model = testbed.writer.model
        self._rng = rng
        self._is_control = is_control
        self._result = Result(number, rng.choice(list(Moment)), is_leader=rng.random() < 0.5)
        self._is_over = False

    async def run(self) -> Result:
        testbed, result = self._testbed, self._result
        try:
            async with asyncio.timeout(2 * SETUP_TIMEOUT_S):
                victim, earlier = await self._prepare()
        except (GaveUpError, TimeoutError, WrongResponseError) as error:
            outcome = Outcome.WRONG_RESPONSE if isinstance(error, WrongResponseError) else Outcome.OPERATOR
            result.record(outcome, f"before the corruption: {error!r}")
            return result
        others = [member for member in testbed.members if member is not victim]
        log_start = victim.process.log_path.stat().st_size
        acknowledged, failures = self._model.acknowledged, testbed.writer.failures
        async with testbed.client(others, WRITE_TIMEOUT_S) as client:
            writing = asyncio.create_task(self._write(client))
            try:
                await self._corrupt(victim, earlier)
                await self._examine(victim, others)
                await self._examine_others(others, writing)
            finally:
                writing.cancel()
                await asyncio.wait([writing])
        result.writes = self._model.acknowledged - acknowledged
        result.failed_writes = testbed.writer.failures - failures
        log = victim.process.log_path.read_bytes()[log_start:].decode(errors="replace")
        exits, victim.exits = victim.exits or [], None
        result.exits = len(exits)
        result.signals = sum(code < 0 for code in exits) + log.count(_GO_SIGNAL)
        repair = _REPAIR.search(log)
        if result.outcome is Outcome.HARMLESS and (repair or exits):
            result.record(Outcome.REPAIRED, repair[0][:300] if repair else f"it exited with {exits}, and restarted")
        return result

    async def _prepare(self) -> tuple[Member, disk.Image]:
        """Compacts and writes. Returns the member to corrupt, and its files as they were before."""
        testbed, model = self._testbed, self._model
        statuses = [await testbed.until_served(each, lambda c: c.maintenance.status()) for each in testbed.members]
        leads = [status.leader == status.header.member_id for status in statuses]
        matching = [each for each, it in zip(testbed.members, leads, strict=True) if it == self._result.is_leader]
        victim = self._rng.choice(matching or testbed.members)
        self._result.is_leader = leads[testbed.members.index(victim)]
        self._result.member = victim.name
        with victim.frozen():
            earlier = disk.read_image(victim.directory)
        async with testbed.client(testbed.members) as client:
            for _ in range(WRITES_BEFORE):
                await testbed.writer.write(client)
            model.compacted = model.revision - KEPT_REVISIONS
            await Admin(client, testbed.clock.now_s).compact(model.compacted, SETUP_TIMEOUT_S, physical=True)
        await testbed.until_served(victim, lambda client: read_keys(client, model))
        # Hashing commits the database, so that the pages of these writes count as in use.
        await testbed.until_served(victim, lambda client: client.maintenance.hash_kv())
        return victim, earlier

    async def _write(self, client: AsyncClient) -> None:
        while not self._is_over:
            await self._testbed.writer.write(client)
            await asyncio.sleep(WRITE_INTERVAL_S)

    async def _corrupt(self, victim: Member, earlier: disk.Image) -> None:
        moment = self._result.moment
        if moment is not Moment.RUNNING:
            await self._testbed.stop(victim, cleanly=moment is Moment.STOPPED)
        victim.exits = []
        if not self._is_control:
            with victim.frozen():
                self._result.damage = disk.corrupt(self._rng, victim.directory, earlier, moment)
        if moment is not Moment.RUNNING:
            victim.start()

    async def _examine(self, victim: Member, others: list[Member]) -> None:
        testbed, result = self._testbed, self._result
        try:
            await testbed.until_served(victim, lambda client: read_everything(client, self._model))
            if result.moment is Moment.RUNNING:
                # Its periodic checks get a turn. Then it must start from these files, some of which only a start reads.
                await asyncio.sleep(CHECK_INTERVAL_S)
                await testbed.stop(victim, cleanly=self._rng.random() < 0.5)
                victim.start()
                await testbed.until_served(victim, lambda client: read_everything(client, self._model))
            await self._check_clean(victim, others[0])
        except WrongResponseError as error:
            result.record(Outcome.WRONG_RESPONSE, str(error))
            await asyncio.sleep(2 * CHECK_INTERVAL_S)  # to see whether its checks notice
        except GaveUpError as error:
            result.record(Outcome.OPERATOR, str(error))

    async def _check_clean(self, victim: Member, other: Member) -> None:
        testbed, revision = self._testbed, self._model.acknowledged

        async def hash_kv(client: AsyncClient) -> int:
            await client.get("any")  # waits until the member has applied the revision
            return (await client.maintenance.hash_kv(revision)).hash

        if await testbed.until_served(victim, hash_kv) != await testbed.until_served(other, hash_kv):
            self._result.record(Outcome.UNNOTICED, f"its HashKV at revision {revision} differs from {other.name}'s")
        elif testbed.program.subject == "raftkv":
            with victim.frozen():
                if found := disk.offline_check(victim.directory):
                    self._result.record(Outcome.UNNOTICED, found)

    async def _examine_others(self, others: list[Member], writing: asyncio.Task[None]) -> None:
        """They must accept writes, and have all that were acknowledged."""
        testbed, result = self._testbed, self._result
        self._is_over = True
        give_up_s = testbed.clock.now_s() + RECOVERY_TIMEOUT_S
        async with testbed.client(others) as client:
            while True:
                with suppress(EtcdError):
                    result.alarm = bool(await client.maintenance.alarms())
                if writing.done() or result.alarm or testbed.clock.now_s() > give_up_s:
                    break
                await asyncio.wait([writing], timeout=_POLL_S)
        if result.alarm or not writing.done():
            result.blocked = True
            why = "an alarm blocks all writes" if result.alarm else f"writes fail: {testbed.writer.last_error}"
            result.record(Outcome.OPERATOR, why)
        for member in others:
            try:
                await testbed.until_served(member, lambda client: read_keys(client, self._model))
            except WrongResponseError as error:
                result.record(Outcome.LOST_WRITE, f"{member.name}: {error}")
            except GaveUpError as error:
                result.record(Outcome.OPERATOR, str(error))

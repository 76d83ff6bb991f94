"""The cluster on which trials run: three members with a small store, which are restarted when they exit."""

from __future__ import annotations

import asyncio
import os
import random
import re
import signal
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Final, TypeVar

from chaos.campaign.model import SETUP_TIMEOUT_S, Writer
from chaos.campaign.reads import TIMEOUT_S
from chaos.errors import CannotRunError
from chaos.harness.access import Access
from chaos.harness.admin import ROOT, Admin, GaveUpError
from chaos.harness.clock import FairClock
from chaos.harness.config import QUOTA_BYTES
from chaos.harness.hosts import KILL_WITH_PARENT, own_address
from chaos.harness.member import MAX_RESTARTS, Member, State
from chaos.harness.programs import Program
from raftkv.client import AsyncClient, EtcdError
from raftkv.system.launcher.command import MemberConfig, initial_cluster

CHECK_INTERVAL_S: Final = 1
"""The interval of the members' own corruption checks."""
RECOVERY_TIMEOUT_S: Final = 20.0
STOP_TIMEOUT_S: Final = 10.0
_POLL_S: Final = 0.1
_LIMITS: Final = ("prlimit", f"--data={2 << 30}", "--core=0")
"""A member that trusts a corrupt length must not exhaust the machine's memory."""
_SETTINGS: Final = (
    f"--corrupt-check-time={CHECK_INTERVAL_S}s",
    f"--compact-hash-check-time={CHECK_INTERVAL_S}s",
    "--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true",
    "--heartbeat-interval=100",
    "--election-timeout=500",
    "--snapshot-count=50",
    "--bcrypt-cost=4",
    f"--quota-backend-bytes={QUOTA_BYTES}",
)
"""The same for every subject: all of etcd's corruption checks, and short elections."""
_FATAL: Final = re.compile(r'^(?:panic|fatal error): .*|"level":"(?:fatal|panic)".*', re.MULTILINE)
"""The line that says why a Go program exits. A stack trace follows it."""

T = TypeVar("T")


class Testbed:
    """Call `reset` first, run `supervise` meanwhile, and call `kill` last."""

    def __init__(self, program: Program, directory: Path) -> None:
        directory.mkdir()
        self.program: Final = program
        self.clock: Final = FairClock()
        # Linux shares the CPU equally between sessions, so under `nice` the members must not have their own.
        self.members: Final = [Member(number, directory, new_session=os.nice(0) <= 0) for number in (1, 2, 3)]
        self.writer = Writer(random.Random())
        peers = {member.name: f"http://{own_address(member.number)}:{member.peer_port}" for member in self.members}
        for member in self.members:
            url = f"http://{member.endpoint}"
            config = MemberConfig(member.name, member.directory, url, peers[member.name], initial_cluster(peers))
            member.command = [*KILL_WITH_PARENT, *_LIMITS, *program.command, *config.flags(), *_SETTINGS]

    def client(self, members: Iterable[Member], timeout_s: float = TIMEOUT_S) -> AsyncClient:
        """The caller must close it."""
        return Access(user=ROOT).client([member.endpoint for member in members], timeout_s)

    async def reset(self, rng: random.Random) -> None:
        """Replaces the cluster with a new one. Raises CannotRunError."""
        self.kill()
        for member in self.members:
            member.delete_data()
            member.process.log_path.unlink(missing_ok=True)
            member.exits = None
            member.start()
        self.writer = Writer(rng)
        try:
            for member in self.members:
                await self.until_served(member, lambda client: client.get("any"), SETUP_TIMEOUT_S)
            async with self.client(self.members) as client, asyncio.timeout(5 * SETUP_TIMEOUT_S):
                admin = Admin(client, self.clock.now_s)
                await self.writer.fill(admin)
                self.writer.model.members = sorted(await admin.members(SETUP_TIMEOUT_S))
        except (GaveUpError, TimeoutError) as error:
            tails = "\n".join(f"{each.name}:\n{each.log_tail()}" for each in self.members)
            raise CannotRunError(f"cannot set up a cluster: {error}\n{tails}") from error

    async def supervise(self) -> None:
        """Restarts a corrupt member that has exited, as systemd would."""
        while True:
            for member in self.members:
                member.restart_if_exited()
            self.clock.sample(member.pid for member in self.members if member.pid)
            await asyncio.sleep(_POLL_S)

    async def until_served(
        self, member: Member, call: Callable[[AsyncClient], Awaitable[T]], within_s: float = RECOVERY_TIMEOUT_S
    ) -> T:
        """Retries the call on this member. Raises GaveUpError."""
        give_up_s = self.clock.now_s() + within_s
        pause_s = _POLL_S
        while True:
            try:
                async with self.client([member]) as client:
                    return await call(client)
            except EtcdError as error:
                if member.state is State.DOWN:
                    how = "exited" if member.exits is None else f"exited {MAX_RESTARTS + 1} times"
                    raise GaveUpError(f"{member.name} {how}: {_last_words(member)}") from error
                if self.clock.now_s() > give_up_s:
                    raise GaveUpError(f"{member.name} did not serve within {within_s:g} s: {error}") from error
            await asyncio.sleep(pause_s)
            pause_s = min(1.1 * pause_s, 1.0)

    async def stop(self, member: Member, *, cleanly: bool) -> None:
        member.restart_if_exited()
        member.state = State.DOWN
        member.process.send_signal(signal.SIGTERM if cleanly else signal.SIGKILL)
        give_up_s = self.clock.now_s() + STOP_TIMEOUT_S
        while member.pid and self.clock.now_s() < give_up_s:
            await asyncio.sleep(_POLL_S / 5)
        member.reap()

    def kill(self) -> None:
        for member in self.members:
            member.kill9()
        for member in self.members:
            member.reap()


def _last_words(member: Member) -> str:
    fatal = _FATAL.search(member.process.log_text())
    return fatal[0][:300] if fatal else member.process.log_tail(3)[-600:]

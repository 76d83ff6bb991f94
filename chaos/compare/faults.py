"""The schedule: each fault acts on both clusters at once, and is undone before it returns."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Final, NamedTuple

from chaos.compare.load import Load
from chaos.compare.subject import Subject
from chaos.faults.kinds import Environment, both_directions, inbound, outbound
from chaos.harness.links import Direction, Links
from chaos.harness.member import Member
from raftkv.tools.devcluster.toxiproxy import CUT, Toxic

FAULT_S: Final = 6.0
FLAPS: Final = 4
FLAP_S: Final = 0.3
"""Well below the election timeout, even with the time that it takes to place the toxics."""
LARGE_PUTS: Final = 2
THROTTLE: Final = Toxic("bandwidth", {"rate": 500})
"""In KB/s, so a large put takes two election timeouts. Toxiproxy limits each connection by itself. That favors neither
subject, as long as each sends its entries to a follower over one connection."""
DELAY: Final = Toxic("latency", {"latency": 100})
_LABEL: Final = "compare"

Directions = Callable[[Environment, Sequence[Member]], list[Direction]]


class Scene(NamedTuple):
    links: Links
    subjects: Sequence[Subject]
    loads: Sequence[Load]


class Fault(NamedTuple):
    description: str
    play: Callable[[Scene], Awaitable[None]]
    timers: int = 1
    """See `Row.timers`."""


async def _kill(scene: Scene) -> None:
    """The member's proxies keep accepting connections, and close them at once."""
    for subject in scene.subjects:
        subject.leader.kill9()
    await asyncio.sleep(FAULT_S)
    for subject in scene.subjects:
        subject.leader.start()


async def _pause(scene: Scene) -> None:
    for subject in scene.subjects:
        subject.leader.pause()
    await asyncio.sleep(FAULT_S)
    for subject in scene.subjects:
        subject.leader.resume()


@asynccontextmanager
async def _placed(scene: Scene, toxic: Toxic, directions: Directions) -> AsyncIterator[None]:
    """A direction is that of the data, whichever member has opened the connection: etcd's streams are opened by their
    receiver, and raftkv's by their sender."""
    of_subjects = [directions(Environment(each.cluster, scene.links), [each.leader]) for each in scene.subjects]
    # Placing takes time, so the subjects take turns.
    in_turns = [direction for turn in zip(*of_subjects, strict=True) for direction in turn]
    await asyncio.to_thread(scene.links.put, _LABEL, toxic, in_turns)
    yield
    await asyncio.to_thread(scene.links.lift, _LABEL)


async def _hold(toxic: Toxic, directions: Directions, scene: Scene) -> None:
    async with _placed(scene, toxic, directions):
        await asyncio.sleep(FAULT_S)


def _all_links(environment: Environment, _leader: Sequence[Member]) -> list[Direction]:
    return outbound(environment, environment.cluster.members)


async def _flap(scene: Scene) -> None:
    for _ in range(FLAPS):
        async with _placed(scene, CUT, both_directions):
            await asyncio.sleep(FLAP_S)
        await asyncio.sleep(FAULT_S / FLAPS - FLAP_S)


async def _throttle(scene: Scene) -> None:
    async with _placed(scene, THROTTLE, both_directions):
        for _ in range(LARGE_PUTS):
            for load in scene.loads:
                load.put_large()
            await asyncio.sleep(FAULT_S / LARGE_PUTS)


async def _restart(scene: Scene) -> None:
    """The leader comes last, as in an upgrade, so that one transfer is enough."""
    for members in zip(*(reversed(subject.members) for subject in scene.subjects), strict=True):
        await asyncio.gather(*map(Subject.restart, scene.subjects, members))


FAULTS: Final = {
    "kill": Fault("kill -9 the leader, then start it again", _kill),
    "pause": Fault("SIGSTOP the leader, then SIGCONT", _pause),
    "isolate": Fault("drop the data between the leader and its peers", partial(_hold, CUT, both_directions)),
    "mute": Fault("drop the data from the leader to its peers", partial(_hold, CUT, outbound)),
    # The followers' timers start only when the leader has missed its quorum and stepped down.
    "deafen": Fault("drop the data from its peers to the leader", partial(_hold, CUT, inbound), timers=2),
    "flap": Fault(f"isolate the leader {FLAPS} times for {FLAP_S} s, which also breaks its connections", _flap),
    "bandwidth": Fault(f"limit the leader's connections to 500 KB/s, and put {LARGE_PUTS} values of 1 MB", _throttle),
    "delay": Fault("add 100 ms in each direction to all links", partial(_hold, DELAY, _all_links)),
    "restart": Fault("stop and start one member after the other, the leader last", _restart),
}

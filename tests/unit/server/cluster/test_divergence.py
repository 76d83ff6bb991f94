"""Which of two members with different states is wrong, and from which entry on (AL-11)."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.pb import peer_pb2
from raftkv.raft import ConfState
from raftkv.rpc.codes import Code
from raftkv.server.cluster import divergence as module
from raftkv.server.cluster.divergence import Divergence
from raftkv.server.errors import Diverged
from raftkv.server.transport import PeerCallError
from raftkv.server.transport.protocol import DIVERGED, STATE_HASHES
from raftkv.state.apply import RecentHashes
from tests.support.async_waiting import until
from tests.unit.server.support import new_core, raft_node

ME = 1
RIGHT, WRONG = 1000, 2000
"""The hash after an entry is its index plus one of these."""


class Peer:
    """A peer whose hashes are right up to `right_to`, and wrong after that. None: it does not respond."""

    def __init__(self, peer_id: int, right_to: int | None = 10**6, applied: int = 50) -> None:
        self.peer_id = peer_id
        self.right_to = right_to
        self.applied = applied
        self.reports: list[tuple[int, int]] = []
        self.requests = 0

    async def request(self, path: bytes, message: bytes, timeout_s: float) -> bytes:
        self.requests += 1
        if self.right_to is None:
            raise PeerCallError(Code.UNAVAILABLE, "away")
        if path == DIVERGED:
            diverged = peer_pb2.DivergedRequest.FromString(message)
            self.reports.append((diverged.member_id, diverged.index))
            return b""
        assert path == STATE_HASHES
        requested = peer_pb2.StateHashesRequest.FromString(message)
        indexes = range(requested.first, min(requested.last, self.applied) + 1)
        hashes = [index + (RIGHT if index <= self.right_to else WRONG) for index in indexes]
        first = requested.first if hashes else 0
        return peer_pb2.StateHashesResponse(first=first, hashes=hashes).SerializeToString()


class FakeLinks(dict[int, Peer]):
    def __iter__(self) -> Any:
        return iter(self.values())


class Harness:
    """Member 1 and its peers. It has hashes up to entry 50, by default all right."""

    def __init__(self, *peers: Peer, right_to: int = 10**6, applied: int = 50, remembers: int = 40) -> None:
        self.peers = {each.peer_id: each for each in peers}
        self.tasks: list[asyncio.Task[None]] = []
        self.applier: Any = SimpleNamespace(index=0, hashes=RecentHashes(remembers))
        self.right_to = right_to
        self.apply(applied)
        links: Any = FakeLinks(self.peers)
        self.raft = raft_node(asyncio.get_running_loop(), new_core(ME, *self.peers)[0])
        lifecycle: Any = self.raft.lifecycle
        lifecycle.spawn = self._spawn
        alarms: Any = None
        self.divergence = Divergence(self.raft, self.applier, alarms, links)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        self.tasks.append(asyncio.ensure_future(work))
        return self.tasks[-1]

    @property
    def stop_reasons(self) -> list[Diverged]:
        stopped = self.raft.lifecycle.stopped
        if not stopped.done():
            return []
        reason = stopped.result()
        assert isinstance(reason, Diverged)
        return [reason]

    def apply(self, index: int) -> None:
        while self.applier.index < index:
            self.applier.index += 1
            right = RIGHT if self.applier.index <= self.right_to else WRONG
            self.applier.hashes.note(self.applier.index, self.applier.index + right)

    def receive(self, sender: int, index: int, *, right: bool) -> None:
        self.divergence.check(sender, index, index + (RIGHT if right else WRONG))

    async def settle(self) -> None:
        """Wait until every investigation has finished."""
        await asyncio.gather(*self.tasks)

    @property
    def reports(self) -> list[list[tuple[int, int]]]:
        return [each.reports for each in self.peers.values()]


@pytest.fixture(autouse=True)
def _no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MIN_INTERVAL_S", 0.0)
    monkeypatch.setattr(module, "RETRY_S", 0.001)
    monkeypatch.setattr(module, "DECIDE_TIMEOUT_S", 0.05)


# --- comparing --------------------------------------------------------------------------------------------------------


async def test_unapplied_index_is_compared_once_applied() -> None:
    """Only the newest hash of each peer is kept: a difference persists, and the newest is forgotten last."""
    harness = Harness(Peer(2), Peer(3))
    harness.receive(2, 53, right=False)
    harness.receive(2, 56, right=True)
    harness.receive(3, 57, right=True)
    harness.divergence.on_applied(harness.applier.index)
    assert harness.divergence.checked == 0
    harness.apply(55)
    harness.divergence.on_applied(harness.applier.index)
    assert harness.divergence.checked == 0
    harness.apply(60)
    harness.divergence.on_applied(harness.applier.index)
    assert (harness.divergence.checked, harness.tasks) == (2, [])
    harness.divergence.on_applied(harness.applier.index)
    assert harness.divergence.checked == 2


async def test_forgotten_index_is_not_compared() -> None:
    harness = Harness(Peer(2), Peer(3))
    harness.receive(2, 10, right=False)
    assert (harness.divergence.checked, harness.tasks) == (0, [])
    harness.divergence.on_applied(harness.applier.index)
    assert harness.divergence.checked == 0


async def test_member_that_catches_up_in_large_jumps_still_compares() -> None:
    harness = Harness(Peer(2, applied=500), Peer(3, applied=500), right_to=60)
    harness.receive(2, 55, right=True)
    harness.receive(2, 495, right=True)
    harness.apply(500)
    harness.divergence.on_applied(harness.applier.index)
    assert harness.divergence.checked == 1
    await harness.settle()
    assert len(harness.stop_reasons) == 1


# --- deciding which member is wrong -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("others", "stops"),
    [
        ([10**6, 10**6], True),
        ([10**6, None], True),
        ([10**6, 40], False),
        ([10**6, 10**6, 10**6, 10**6], True),
        ([10**6, 40, 10**6, 10**6], True),
        ([10**6, 40, None, None], True),
        ([10**6, 40, 40, None], False),
        ([10**6, 40, 40, 40], False),
        ([10**6], True),
    ],
)
async def test_member_without_majority_agreement_stops(others: list[int | None], stops: bool) -> None:
    """This member is wrong from entry 41, and member 2 is right. Missing responses do not confirm its state."""
    harness = Harness(*(Peer(2 + at, right_to) for at, right_to in enumerate(others)), right_to=40)
    harness.receive(2, 45, right=True)
    await harness.settle()
    assert bool(harness.stop_reasons) is stops


@pytest.mark.parametrize("silent", [False, True], ids=["has not applied so far", "does not respond"])
async def test_undecided_peer_is_polled_again(monkeypatch: pytest.MonkeyPatch, silent: bool) -> None:
    """Member 2 is wrong and member 3 is slow. If member 1, which is right, stopped, the cluster would lose quorum."""
    monkeypatch.setattr(module, "DECIDE_TIMEOUT_S", 5.0)
    slow = Peer(3, None) if silent else Peer(3, applied=44)
    harness = Harness(Peer(2, right_to=40), slow)
    harness.receive(2, 45, right=False)
    await until(lambda: slow.requests > 1)
    assert harness.stop_reasons == []
    assert not harness.tasks[0].done()
    slow.right_to, slow.applied = 10**6, 45
    await harness.settle()
    assert harness.stop_reasons == []
    assert harness.reports == [[(2, 45)], [(2, 45)]]


async def test_outvoted_member_does_not_wait_for_slow_peers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "DECIDE_TIMEOUT_S", 60.0)
    harness = Harness(Peer(2), Peer(3), Peer(4), Peer(5, None), right_to=40)
    harness.receive(2, 45, right=True)
    await harness.settle()
    assert len(harness.stop_reasons) == 1


async def test_minority_member_broadcasts_first_differing_entry() -> None:
    """AL-11. So the alarm is raised before it stops."""
    harness = Harness(Peer(2), Peer(3), right_to=40)
    harness.receive(2, 45, right=True)
    await harness.settle()
    [reason] = harness.stop_reasons
    assert "member (1) diverged" in str(reason)
    assert "at entry 41," in str(reason)
    assert "raftkv rebuild" in str(reason)
    assert harness.reports == [[(ME, 41)], [(ME, 41)]]


async def test_majority_member_reports_the_peer_and_continues() -> None:
    harness = Harness(Peer(2, right_to=30), Peer(3))
    harness.receive(2, 45, right=False)
    await harness.settle()
    assert harness.stop_reasons == []
    assert harness.reports == [[(2, 45)], [(2, 45)]]


async def test_report_about_forgotten_index_blames_no_member() -> None:
    harness = Harness(Peer(2), Peer(3))
    harness.divergence.investigate(2, 5)
    await harness.settle()
    assert (harness.stop_reasons, harness.reports) == ([], [[], []])
    harness.divergence.investigate(2, 5)
    assert len(harness.tasks) == 2, "a later report is investigated too"
    await harness.settle()


async def test_only_one_investigation_runs_at_a_time() -> None:
    """Every heartbeat repeats the mismatch until the peer has stopped."""
    harness = Harness(Peer(2, right_to=30), Peer(3))
    for _ in range(5):
        harness.receive(2, 45, right=False)
    assert len(harness.tasks) == 1
    await harness.settle()
    harness.receive(2, 45, right=False)
    assert len(harness.tasks) == 2
    await harness.settle()


@pytest.mark.parametrize(
    ("right_to", "first"), [(44, 45), (40, 41), (20, 21), (10, 11), (5, 11)], ids=["the last", "", "", "", "forgotten"]
)
async def test_first_differing_entry_is_searched_as_far_back_as_remembered(right_to: int, first: int) -> None:
    """Entries 11 to 50 are remembered; an earlier difference is reported as entry 11."""
    harness = Harness(Peer(2), Peer(3), right_to=right_to)
    harness.receive(3, 45, right=True)
    await harness.settle()
    assert f"at entry {first}," in str(harness.stop_reasons[0])


async def test_member_stops_at_observed_entry_if_peers_are_unreachable() -> None:
    harness = Harness(Peer(2, right_to=None), Peer(3, right_to=None), right_to=40)
    harness.receive(2, 45, right=True)
    await harness.settle()
    assert "at entry 45," in str(harness.stop_reasons[0])


async def test_learners_do_not_count_toward_majority() -> None:
    harness = Harness(Peer(2), Peer(3), Peer(4, right_to=40), Peer(5, right_to=40), right_to=40)
    harness.raft._applier.conf_state = ConfState(voters=(ME, 2, 3), learners=(4, 5))
    harness.receive(2, 45, right=True)
    await harness.settle()
    assert len(harness.stop_reasons) == 1


async def test_failed_investigation_stops_the_member() -> None:
    harness = Harness(Peer(2), Peer(3), right_to=40)

    async def request(path: bytes, _request: bytes, _timeout_s: float) -> bytes:
        return b"\xff nonsense" if path == STATE_HASHES else b""

    other: Any = harness.peers[3]
    other.request = request
    harness.receive(2, 45, right=True)
    await harness.settle()
    assert "at entry 45," in str(harness.stop_reasons[0])

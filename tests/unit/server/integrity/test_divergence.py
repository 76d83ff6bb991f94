"""Which of two members with different states is wrong, and from which entry on (AL-11)."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft.types import ConfState
from raftkv.rpc.codes import Code, RpcError
from raftkv.server.checked_file import write_checked
from raftkv.server.errors import Cause, Corrupt, Diverged
from raftkv.server.integrity import divergence as module
from raftkv.server.integrity import lost_votes
from raftkv.server.integrity.divergence import Divergence, Subject
from raftkv.server.integrity.hash_vote import Ballot, BallotRequest, fetch_state_hashes
from raftkv.server.transport.protocol import BALLOT, DIVERGED, STATE_HASHES
from raftkv.state.apply.state_hash import RecentHashes
from raftkv.storage.backend.errors import CorruptionError
from raftkv.system.member_paths import MemberPaths
from tests.support.async_waiting import until
from tests.support.patience import PATIENCE_S
from tests.unit.server.support import new_core, raft_node

ME = 1
RIGHT, WRONG = 1000, 2000
"""The hash after an entry is its index plus one of these."""
ALWAYS = 10**6


class Peer:
    """A peer whose hashes are right up to `right_to`, and wrong after that. None: it does not respond."""

    def __init__(self, peer_id: int, right_to: int | None = ALWAYS, applied: int = 50, wrong: int = WRONG) -> None:
        self.peer_id = peer_id
        self.right_to = right_to
        self.applied = applied
        self.wrong = wrong
        self.checksums = Ballot.INTACT
        self.reports: list[tuple[int, int]] = []
        self.requests = 0

    async def request(self, path: bytes, message: bytes, timeout_s: float) -> bytes:
        self.requests += 1
        if self.right_to is None:
            raise RpcError(Code.UNAVAILABLE, "away")
        if path == DIVERGED:
            diverged = peer_pb2.DivergedRequest.FromString(message)
            self.reports.append((diverged.member_id, diverged.index))
            return b""
        if path == BALLOT:
            index = BallotRequest.FromString(message).position
            known = Ballot(status=Ballot.KNOWN, hash=self._hash(index), checksums=self.checksums)
            return known.SerializeToString() if index <= self.applied else b""
        assert path == STATE_HASHES
        requested = peer_pb2.StateHashesRequest.FromString(message)
        hashes = [self._hash(index) for index in range(requested.first, min(requested.last, self.applied) + 1)]
        first = requested.first if hashes else 0
        return peer_pb2.StateHashesResponse(first=first, hashes=hashes).SerializeToString()

    def _hash(self, index: int) -> int:
        return index + (RIGHT if index <= (self.right_to or 0) else self.wrong)


class FakeLinks(dict[int, Peer]):
    def __iter__(self) -> Any:
        return iter(self.values())


class Harness:
    """Member 1 and its peers. It has hashes up to entry 50, by default all right."""

    def __init__(self, *peers: Peer, right_to: int = ALWAYS, applied: int = 50, remembers: int = 40) -> None:
        self.peers = {each.peer_id: each for each in peers}
        self.tasks: list[asyncio.Task[None]] = []
        self.applier: Any = SimpleNamespace(index=0, hashes=RecentHashes(remembers))
        self.right_to = right_to
        self.apply(applied)
        self.obstacle = ""
        self.is_corrupt = False
        self.verifications = 0
        self.alarms: list[int] = []
        self.outvoted: list[bool] = []
        links: Any = FakeLinks(self.peers)
        self.raft: Any = raft_node(asyncio.get_running_loop(), new_core(ME, *self.peers)[0])
        self.raft.lifecycle.spawn = self._spawn
        self.raft.propose = lambda _kind, alarm, *_: self.alarms.append(rpc_pb2.AlarmRequest.FromString(alarm).memberID)
        alarms: Any = SimpleNamespace(active=list)
        content: Any = SimpleNamespace(at=self.applier.hashes.at, is_pending=lambda _index: False)
        histories: Any = SimpleNamespace(conflicts=AsyncMock(return_value={}), suspect=lambda: None)
        self.divergence = Divergence(
            self.raft, self.applier, alarms, links, content, histories, self._verify, lambda: self.obstacle
        )
        self.divergence.outvoted.subscribe(self.outvoted.append)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        self.tasks.append(asyncio.ensure_future(work))
        return self.tasks[-1]

    async def _verify(self) -> None:
        self.verifications += 1
        await asyncio.sleep(0)
        if self.is_corrupt:
            raise CorruptionError(Path("data.mdb"), "checksum mismatch", "")

    @property
    def stop_reasons(self) -> list[Exception]:
        stopped = self.raft.lifecycle.stopped
        return [stopped.result()] if stopped.done() else []

    def apply(self, index: int) -> None:
        while self.applier.index < index:
            self.applier.index += 1
            right = RIGHT if self.applier.index <= self.right_to else WRONG
            self.applier.hashes.note(self.applier.index, self.applier.index + right)

    def receive(self, sender: int, index: int, *, right: bool) -> None:
        self.divergence.check(sender, index, index + (RIGHT if right else WRONG))

    async def settle(self) -> None:
        """Wait until every investigation has finished."""
        while not all(each.done() for each in self.tasks):
            await asyncio.wait_for(asyncio.gather(*self.tasks), PATIENCE_S)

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
    ("others", "outcome"),
    [
        ([ALWAYS, ALWAYS], "repaired"),
        ([ALWAYS, None], "alarm"),
        ([ALWAYS, 40], "continues"),
        ([None, None], "continues"),
        ([ALWAYS, ALWAYS, ALWAYS, ALWAYS], "repaired"),
        ([ALWAYS, 40, ALWAYS, ALWAYS], "repaired"),
        ([ALWAYS, 40, None, None], "alarm"),
        ([ALWAYS, 40, 40, None], "continues"),
        ([ALWAYS, 40, ALWAYS], "alarm"),
        ([ALWAYS], "alarm"),
    ],
)
async def test_store_is_replaced_only_if_a_majority_has_another_hash(others: list[int | None], outcome: str) -> None:
    """This member is wrong from entry 41, and member 2 is right."""
    harness = Harness(*(Peer(2 + at, right_to) for at, right_to in enumerate(others)), right_to=40)
    harness.receive(2, 45, right=True)
    await harness.settle()
    assert [type(each) for each in harness.stop_reasons] == ([Corrupt] if outcome == "repaired" else [])
    assert harness.alarms == ([0] if outcome == "alarm" else [])
    assert harness.verifications == 1
    assert not any(member == ME for reports in harness.reports for member, _ in reports)


async def test_outvoted_member_stops_although_its_links_to_the_majority_are_gone() -> None:
    """It cannot ask for the first difference, so it names the entry of the vote."""
    harness = Harness(Peer(2), Peer(3), right_to=40)
    await harness.divergence._stop(Subject(BallotRequest.STATE, 45), [])
    [reason] = harness.stop_reasons
    assert isinstance(reason, Corrupt)
    assert reason.cause is Cause.DIVERGED
    assert "diverged from the cluster at entry 45" in str(reason)


async def test_three_different_hashes_raise_the_alarm_once() -> None:
    harness = Harness(Peer(2), Peer(3, right_to=40, wrong=3000), right_to=40)
    for _ in range(2):
        harness.receive(2, 45, right=True)
        await harness.settle()
    assert (harness.stop_reasons, harness.alarms) == ([], [0])


async def test_member_whose_checksums_fail_is_corrupt_although_the_majority_agrees() -> None:
    harness = Harness(Peer(2), Peer(3, right_to=40), right_to=40)
    harness.is_corrupt = True
    harness.receive(2, 45, right=True)
    await harness.settle()
    [reason] = harness.stop_reasons
    assert isinstance(reason, Corrupt)
    assert reason.cause is Cause.DAMAGED
    assert "checksum mismatch" in str(reason)
    assert (harness.alarms, harness.reports) == ([], [[], []])
    assert harness.divergence.on_poll(2, BallotRequest(position=45, is_vote=True)).checksums == Ballot.FAILED


@pytest.mark.parametrize("checksums", [Ballot.FAILED, None, Ballot.INTACT], ids=["fail", "stop them", "are intact"])
async def test_outvoted_member_serves_nothing_and_waits_for_the_checksums_of_the_majority(checksums: Any) -> None:
    peers = Peer(2, right_to=40), Peer(3, right_to=40)
    for peer in peers:
        peer.checksums = Ballot.UNVERIFIED
    harness = Harness(*peers)
    harness.receive(2, 45, right=False)
    await until(lambda: peers[0].requests > 100)  # far longer than DECIDE_TIMEOUT_S
    assert (harness.stop_reasons, harness.alarms, set(harness.outvoted)) == ([], [], {True})
    harness.apply(500)  # the applier forgets entry 45
    for peer in peers:
        if checksums is None:
            peer.right_to = None
        else:
            peer.checksums = checksums
    await harness.settle()
    loses = checksums == Ballot.INTACT
    assert (len(harness.stop_reasons), harness.outvoted[-1], harness.alarms) == (loses, loses, [])


async def test_corrupt_members_do_not_count_toward_the_size_of_the_majority() -> None:
    harness = Harness(Peer(2), Peer(3), Peer(4, right_to=40), Peer(5, right_to=40), right_to=40)
    harness.peers[4].checksums = harness.peers[5].checksums = Ballot.FAILED
    harness.receive(2, 45, right=True)
    await harness.settle()
    assert len(harness.stop_reasons) == 1


@pytest.mark.parametrize("silent", [False, True], ids=["has not applied so far", "does not respond"])
async def test_undecided_peer_is_polled_again(monkeypatch: pytest.MonkeyPatch, silent: bool) -> None:
    """Member 2 is wrong and member 3 is slow. The alarm would stop the writes of the whole cluster."""
    monkeypatch.setattr(module, "DECIDE_TIMEOUT_S", 60.0)
    slow = Peer(3, None) if silent else Peer(3, applied=44)
    harness = Harness(Peer(2, right_to=40), slow)
    harness.receive(2, 45, right=False)
    await until(lambda: slow.requests > 3)
    assert not harness.tasks[0].done()
    slow.right_to, slow.applied = ALWAYS, 45
    await harness.settle()
    assert (harness.stop_reasons, harness.alarms, harness.divergence.won) == ([], [], Subject(BallotRequest.STATE, 45))


async def test_outvoted_member_does_not_wait_for_slow_peers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "DECIDE_TIMEOUT_S", 60.0)
    harness = Harness(Peer(2), Peer(3), Peer(4), Peer(5, None), right_to=40)
    harness.receive(2, 45, right=True)
    await harness.settle()
    assert len(harness.stop_reasons) == 1


async def test_member_that_is_not_repaired_broadcasts_first_differing_entry() -> None:
    """AL-11. So the alarm is raised before it stops."""
    harness = Harness(Peer(2), Peer(3), right_to=40)
    harness.obstacle = "repair is off"
    harness.receive(2, 45, right=True)
    await harness.settle()
    [reason] = harness.stop_reasons
    assert isinstance(reason, Diverged)
    for part in ("member (1) diverged", "at entry 41,", "because repair is off", "raftkv rebuild"):
        assert part in str(reason)
    assert harness.reports == [[(ME, 41)], [(ME, 41)]]


async def test_poll_with_another_hash_starts_the_vote_here_too() -> None:
    harness = Harness(Peer(2), Peer(3), right_to=40)
    harness.divergence.on_poll(2, BallotRequest(position=45))
    assert harness.tasks == [], "that was no vote"
    ballot = harness.divergence.on_poll(2, BallotRequest(position=45, is_vote=True, hash=45 + RIGHT))
    assert (ballot.hash, ballot.checksums) == (45 + WRONG, Ballot.UNVERIFIED)
    await harness.settle()
    assert len(harness.stop_reasons) == 1


async def test_content_vote_with_a_missing_ballot_is_repeated_once_before_the_alarm() -> None:
    harness = Harness(Peer(2), Peer(3, None), right_to=40)
    repeats: list[None] = []
    harness.divergence.undecided.subscribe(lambda: repeats.append(None))
    for index, alarms in ((45, []), (46, [0])):
        harness.divergence.investigate(2, Subject(BallotRequest.CONTENT, index))
        await harness.settle()
        assert (len(repeats), harness.alarms, harness.stop_reasons) == (1, alarms, [])


async def test_report_about_forgotten_index_blames_no_member() -> None:
    harness = Harness(Peer(2), Peer(3))
    for tasks in (1, 2):
        harness.divergence.on_report(2, peer_pb2.DivergedRequest(member_id=ME, index=5))
        await harness.settle()
        assert (len(harness.tasks), harness.stop_reasons, harness.reports) == (tasks, [], [[], []])


async def test_only_one_investigation_runs_at_a_time() -> None:
    """Every heartbeat repeats the mismatch until the peer has stopped."""
    harness = Harness(Peer(2, right_to=30), Peer(3))
    for index in range(41, 46):
        harness.receive(2, index, right=False)
    await harness.settle()
    assert harness.divergence.won == Subject(BallotRequest.STATE, 41)
    harness.receive(2, 45, right=False)
    await harness.settle()
    assert harness.divergence.won == Subject(BallotRequest.STATE, 45)


@pytest.mark.parametrize(
    ("right_to", "first"), [(44, 45), (40, 41), (20, 21), (10, 11), (5, 11)], ids=["the last", "", "", "", "forgotten"]
)
async def test_first_differing_entry_is_searched_as_far_back_as_remembered(right_to: int, first: int) -> None:
    """Entries 11 to 50 are remembered; an earlier difference is reported as entry 11."""
    harness = Harness(Peer(2), Peer(3), right_to=right_to)
    harness.receive(3, 45, right=True)
    await harness.settle()
    assert f"at entry {first}," in str(harness.stop_reasons[0])


async def test_learners_do_not_count_toward_majority() -> None:
    harness = Harness(Peer(2), Peer(3), Peer(4, right_to=40), Peer(5, right_to=40), right_to=40)
    harness.raft._applier.conf_state = ConfState(voters=(ME, 2, 3), learners=(4, 5))
    harness.receive(2, 45, right=True)
    await harness.settle()
    assert len(harness.stop_reasons) == 1


async def test_malformed_response_is_no_vote() -> None:
    harness = Harness(Peer(2), Peer(3), right_to=40)

    async def request(_path: bytes, _request: bytes, _timeout_s: float) -> bytes:
        return b"\xff nonsense"

    other: Any = harness.peers[3]
    other.request = request
    harness.receive(2, 45, right=True)
    await harness.settle()
    assert (harness.stop_reasons, harness.alarms) == ([], [0])


# --- repeated repairs -------------------------------------------------------------------------------------------------


def test_third_divergence_within_a_month_is_not_repaired(tmp_path: Path) -> None:
    (tmp_path / "member").mkdir()
    write_checked(MemberPaths(tmp_path).diverged, [1000, 2000])  # long ago
    assert [lost_votes.record_lost_vote(tmp_path) for _ in range(2)] == ["", ""]
    assert "diverged again after 2 repairs" in lost_votes.record_lost_vote(tmp_path)


def test_repair_that_cannot_be_counted_is_not_made(tmp_path: Path) -> None:
    assert "cannot be recorded" in lost_votes.record_lost_vote(tmp_path / "missing")


@pytest.mark.parametrize("response", [RpcError(Code.UNAVAILABLE, "away"), b"\xff"], ids=["silent", "malformed"])
async def test_peer_without_a_valid_response_has_no_hashes(response: object) -> None:
    link: Any = SimpleNamespace(request=AsyncMock(side_effect=[response]))
    assert await fetch_state_hashes(link, 1, 50) is None

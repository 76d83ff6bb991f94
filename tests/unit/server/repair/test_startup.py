"""A starting member repairs what is corrupt and nothing else, and never forgets a promise that it may have made."""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import pytest

from raftkv.config import Config, load
from raftkv.errors import StartError
from raftkv.pb import peer_pb2
from raftkv.raft import Entry, HardState
from raftkv.raft.codec import encode_conf_state
from raftkv.rpc.listener import Listener
from raftkv.rpc.service import build_routes
from raftkv.server.bootstrap.data_dir import Booted, Ids, boot
from raftkv.server.errors import CHECKSUMS_INTACT, Corrupt, CorruptWal
from raftkv.server.repair import kept_files, rebuild, startup
from raftkv.server.repair.history import read_history
from raftkv.server.repair.identity import SavedIdentity, other_urls, write_identity
from raftkv.server.repair.marker import read_marker, write_marker
from raftkv.server.repair.salvage import SelfSalvage
from raftkv.server.repair.startup import Startup
from raftkv.server.transport import Identity, SnapshotServer
from raftkv.state.apply import encode_batch
from raftkv.storage.backend import ReceivedSnapshot, header
from raftkv.storage.backend.errors import CorruptionError, NoSpaceError
from raftkv.storage.wal import Wal, files
from raftkv.tools.snapshot.rebuild import rebuild as rebuild_command
from tests.support.salvage import flip, put
from tests.unit.server.peers_support import no_inspection, peer_service

NAMES: Final = ("ours", "leader", "follower")
TERM, VOTE, LAST = 3, 0xB0B, 6
VALUE: Final = b"the right value"


class Peer:
    """A store behind the peer service, with the Raft state that a test gives it."""

    def __init__(self, booted: Booted, sock: socket.socket) -> None:
        self.booted, self.sock = booted, sock
        self.identity = Identity(booted.cluster_id, booted.member_id, booted.data_id)
        self.members = booted.members
        self.probe = peer_pb2.ProbeResponse(term=TERM, last_index=LAST)
        self.checksums = peer_pb2.Ballot.INTACT
        self.also_knows: list[peer_pb2.MemberRecord] = []
        loop, conf_state = asyncio.get_running_loop(), encode_conf_state(booted.applier.conf_state)
        self.snapshots = SnapshotServer(loop, booted.backend, lambda: conf_state, lambda _member, _received: None)
        host: Any = self
        self.listener = Listener(loop, build_routes((peer_service(host, self.snapshots).service(no_inspection),)))

    def accepts(self, _peer_id: int, _data_id: int) -> bool:
        return True

    def on_forwarded(self, _call: object, _request: object) -> None:
        raise AssertionError

    def probed(self) -> peer_pb2.ProbeResponse:
        return self.probe

    def ballot(self, _caller: int, _request: peer_pb2.BallotRequest) -> peer_pb2.Ballot:
        return peer_pb2.Ballot(checksums=self.checksums)

    def known_members(self) -> peer_pb2.MembersResponse:
        records = [*(each.to_record() for each in self.members), *self.also_knows]
        return peer_pb2.MembersResponse(cluster_id=self.identity.cluster_id, members=records, leader=self.probe.leader)


class Three:
    """A stopped member, and its two peers."""

    def __init__(self, root: Path, stack: ExitStack) -> None:
        self._sockets = {name: stack.enter_context(socket.socket()) for name in (*NAMES, "absent")}
        for sock in self._sockets.values():
            sock.bind(("127.0.0.1", 0))
        self.urls = {name: f"http://127.0.0.1:{sock.getsockname()[1]}" for name, sock in self._sockets.items()}
        self._root = root
        self.config = self._config("ours")
        self.store_dir, self.wal_dir = self.config.data_dir / "member" / "snap", self.config.wal_dir
        ours = self._create("ours")
        self.ids = Ids(ours.member_id, ours.cluster_id, ours.data_id)
        write_identity(self.config.data_dir, SavedIdentity(self.ids, "", other_urls(ours.members, ours.member_id)))
        ours.close()
        self.peers = self.leader, self.follower = [Peer(self._create(name), self._sockets[name]) for name in NAMES[1:]]
        for peer in self.peers:
            stack.callback(peer.booted.close)
            peer.probe.leader = self.leader.identity.member_id

    def _config(self, name: str) -> Config:
        flags = [
            f"--name={name}",
            f"--data-dir={self._root / name}",
            f"--initial-advertise-peer-urls={self.urls[name]}",
            f"--initial-cluster={','.join(f'{each}={self.urls[each]}' for each in NAMES)}",
            "--auto-repair-timeout=0s",
        ]
        return load(flags, {})

    def _create(self, name: str) -> Booted:
        booted = boot(self._config(name))
        log = [Entry(TERM, index, data=encode_batch(1, index, [put(b"k", VALUE)])) for index in range(2, LAST + 1)]
        booted.wal.stage(HardState(TERM, VOTE, LAST), log)
        booted.wal.sync()
        booted.applier.apply(log)
        return booted

    async def start(self, *, crashed: bool = False, **changes: Any) -> HardState:
        """Checks that the member has its identity and the right data, and returns its hard state."""
        booted = await Startup(replace(self.config, **changes)).open(crashed=crashed)
        try:
            assert (booted.member_id, booted.cluster_id, booted.data_id) == self.ids
            found = booted.store.get(booted.backend.read(), b"k")
            assert found is not None
            assert (found.value, booted.storage.last_index()) == (VALUE, LAST)
            assert read_marker(self.config.data_dir) is None
            return booted.storage.initial_state()[0]
        finally:
            booted.close()

    @property
    def repaired(self) -> list[str]:
        return [each.part for each in read_history(self.config.data_dir).recent]

    @property
    def segment(self) -> Path:
        return next(self.wal_dir.glob("*.wal"))

    def contents(self) -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in (*self.store_dir.glob("[cd]*"), *self.wal_dir.glob("*.wal"))}


@pytest.fixture
async def three(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Three]:
    monkeypatch.setattr(files, "FIRST_SEGMENT_BYTES", 64 << 10)
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, name, lambda _fd: None)
    with ExitStack() as stack:
        made = Three(tmp_path, stack)
        for peer in made.peers:
            await peer.listener.start(peer.sock.dup())
        yield made
        for peer in made.peers:
            peer.listener.close()
            await peer.snapshots.stop()
    shutil.rmtree(tmp_path)


def _flip(path: Path, offset: int) -> None:
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, offset)[0] ^ 1]), offset)


def _rot_value(three: Three) -> None:
    data = three.store_dir / "data.mdb"
    data.write_bytes(data.read_bytes().replace(VALUE, VALUE.upper()))


def _rot_wal(three: Three) -> None:
    _flip(three.segment, three.segment.read_bytes().index(VALUE))


def _stop(peer: Peer) -> None:
    peer.listener.close()
    peer.sock.shutdown(socket.SHUT_RD)  # it refuses connections, but keeps its port


# --- the store --------------------------------------------------------------------------------------------------------

STORE_FAULTS: Final[dict[str, Callable[[Three], object]]] = {
    "value": _rot_value,
    "truncated": lambda three: os.truncate(three.store_dir / "data.mdb", 8192),
    "data file missing": lambda three: (three.store_dir / "data.mdb").unlink(),
    "checkpoint": lambda three: _flip(three.store_dir / "checkpoint", 20),
    "directory missing": lambda three: shutil.rmtree(three.store_dir),
    "marker": lambda three: write_marker(three.config.data_dir, Corrupt("its hash differs")),
    "no identity file": lambda three: (_rot_value(three), (three.config.data_dir / "member" / "identity").unlink()),
}


@pytest.mark.parametrize("fault", STORE_FAULTS)
async def test_store_is_replaced_and_the_vote_stays(three: Three, fault: str) -> None:
    STORE_FAULTS[fault](three)
    _stop(three.leader)
    assert await three.start(initial_cluster={}) == HardState(TERM, VOTE, LAST)
    assert three.repaired == ["store"]


async def test_next_peer_is_tried_after_a_corrupt_snapshot(three: Three, monkeypatch: pytest.MonkeyPatch) -> None:
    finish, rejected = ReceivedSnapshot.finish, []

    def reject_first(received: ReceivedSnapshot, expected: Any) -> None:
        if not rejected:
            rejected.append(received)
            raise CorruptionError(Path("snapshot"), "a record is changed", "fetch it again")
        finish(received, expected)

    monkeypatch.setattr(ReceivedSnapshot, "finish", reject_first)
    _rot_value(three)
    await three.start()
    assert [peer.snapshots.sent for peer in three.peers] == [1, 1]


@pytest.mark.parametrize("reason", ["crash", "InitialCorruptCheck", "none"])
async def test_large_store_is_verified_for_a_reason(three: Three, monkeypatch: pytest.MonkeyPatch, reason: str) -> None:
    monkeypatch.setattr(startup, "SMALL_STORE_BYTES", 0)
    checked: list[Path] = []
    monkeypatch.setattr(startup, "check_directory", checked.append)
    gates = {**three.config.feature_gates, "InitialCorruptCheck": reason == "InitialCorruptCheck"}
    await three.start(crashed=reason == "crash", feature_gates=gates)
    assert checked == ([] if reason == "none" else [three.store_dir])


@pytest.mark.parametrize("has_space", [True, False])
async def test_bad_store_is_kept_if_there_is_space(
    three: Three, monkeypatch: pytest.MonkeyPatch, has_space: bool
) -> None:
    monkeypatch.setattr(kept_files, "free_bytes", lambda _directory: has_space << 40)
    _rot_value(three)
    before = three.contents()
    await three.start()
    kept = {three.store_dir / path.name: path.read_bytes() for path in three.store_dir.glob("corrupt/*")}
    assert len(kept) == 2 * has_space
    assert kept.items() <= before.items()


@pytest.mark.parametrize("obstacle", ["", "not enough disk space", "is corrupt too", "did not verify its store"])
async def test_bad_store_makes_space_only_if_the_cluster_works_and_the_source_is_intact(
    three: Three, monkeypatch: pytest.MonkeyPatch, obstacle: str
) -> None:
    def reserve(directory: Path, size_bytes: int) -> ReceivedSnapshot:
        if (directory / "data.mdb").exists():
            raise NoSpaceError("not enough disk space")
        return ReceivedSnapshot(directory, size_bytes)

    monkeypatch.setattr(rebuild, "ReceivedSnapshot", reserve)
    _rot_value(three)
    if not obstacle:
        await three.start()
        return
    for peer in three.peers:
        if obstacle == "not enough disk space":
            peer.probe.leader = 0
        else:
            peer.checksums = peer_pb2.Ballot.FAILED if "corrupt" in obstacle else peer_pb2.Ballot.UNVERIFIED
    await _expect_stop(three, obstacle)
    assert (three.store_dir / "data.mdb").exists()


# --- the WAL ----------------------------------------------------------------------------------------------------------

WAL_FAULTS: Final[dict[str, Callable[[Three], object]]] = {
    "entry": _rot_wal,
    "header": lambda three: _flip(three.segment, 40),
    "directory missing": lambda three: shutil.rmtree(three.wal_dir),
    "store too": lambda three: (_rot_wal(three), shutil.rmtree(three.store_dir)),
    "marker": lambda three: write_marker(three.config.data_dir, CorruptWal("the leader has committed more")),
}


@pytest.mark.parametrize("fault", WAL_FAULTS)
async def test_wal_is_replaced_with_its_vote_spent(three: Three, fault: str) -> None:
    WAL_FAULTS[fault](three)
    for peer in three.peers:
        peer.probe.term = TERM + 4
    assert await three.start() == HardState(TERM + 4, three.ids.member_id, LAST)
    assert three.repaired == ["wal"]


async def test_ids_come_from_the_store_and_the_peers_as_a_last_resort(three: Three) -> None:
    _flip(three.segment, 40)
    (three.config.data_dir / "member" / "identity").unlink()
    for peer in three.peers:
        own = peer.members.get(three.ids.member_id)
        assert own is not None
        peer.members._by_id[own.id] = replace(own, data_id=three.ids.data_id)
    await three.start()


async def test_rebuild_command_replaces_a_corrupt_wal(three: Three) -> None:
    _rot_wal(three)
    corrupt, name = three.segment.read_bytes(), three.segment.name
    await _expect_stop(three, r"write-ahead log is corrupt.*raftkv rebuild --data-dir", auto_repair=False)
    assert (await rebuild_command(three.config.data_dir, three.wal_dir, three.urls["follower"])).wal_replaced
    assert await three.start(auto_repair=False) == HardState(TERM, three.ids.member_id, LAST)
    assert (three.wal_dir / "corrupt" / name).read_bytes() == corrupt


UNSAFE: Final[dict[str, Callable[[Three], object]]] = {
    "until all other members respond": lambda three: _stop(three.follower),
    "but new does not": lambda three: three.follower.also_knows.append(
        peer_pb2.MemberRecord(ID=9, name="new", peerURLs=[three.urls["absent"]], isLearner=True)
    ),
    f"no leader in term {TERM + 1}": lambda three: setattr(three.follower.probe, "term", TERM + 1),
    "runs a release that cannot help": lambda three: setattr(three.leader.probe, "last_index", 0),
    f"entry {LAST + 1} is required": lambda three: setattr(three.leader.probe, "last_index", LAST + 1),
}


@pytest.mark.parametrize("text", UNSAFE)
async def test_wal_is_not_replaced_unless_that_is_safe(
    three: Three, monkeypatch: pytest.MonkeyPatch, text: str
) -> None:
    monkeypatch.setattr(rebuild, "APPLY_WAIT_S", 0)
    _rot_wal(three)
    UNSAFE[text](three)
    await _expect_stop(three, f"{text}.*raftkv member replace")


async def test_a_member_that_the_snapshot_adds_must_respond_too(three: Three, monkeypatch: pytest.MonkeyPatch) -> None:
    finish = ReceivedSnapshot.finish

    def add_member(received: ReceivedSnapshot, expected: Any) -> None:
        finish(received, expected)
        for peer in three.peers:
            peer.also_knows = [peer_pb2.MemberRecord(ID=9, peerURLs=[three.urls["absent"]])]

    monkeypatch.setattr(ReceivedSnapshot, "finish", add_member)
    _rot_wal(three)
    await _expect_stop(three, "a member was added during the repair")


class Killed(BaseException):
    pass


@pytest.mark.parametrize(
    ("owner", "step"), [(rebuild, "install"), (kept_files, "retire_wal"), (Wal, "create"), (rebuild, "clear_marker")]
)
async def test_interrupted_wal_repair_starts_over(three: Three, owner: object, step: str) -> None:
    def die(*_args: object, **_kwargs: object) -> None:
        raise Killed

    _rot_wal(three)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, step, die)
        with pytest.raises(Killed):
            await three.start()
    for peer in three.peers:
        peer.probe.term = TERM + 1
    assert await three.start() == HardState(TERM + 1, three.ids.member_id, LAST)


# --- no repair --------------------------------------------------------------------------------------------------------


async def _expect_stop(three: Three, pattern: str, **changes: Any) -> None:
    before = three.contents()
    with pytest.raises(StartError, match=pattern):
        await three.start(**changes)
    assert three.contents() == before
    assert three.repaired == []


async def test_without_a_running_peer_the_command_is_named(three: Three) -> None:
    _rot_value(three)
    for peer in three.peers:
        _stop(peer)
    await _expect_stop(three, r"no peer could help.*raftkv rebuild --data-dir")


async def test_a_wrong_wal_directory_is_not_a_lost_wal(three: Three, tmp_path: Path) -> None:
    (tmp_path / "empty").mkdir()
    with pytest.raises(StartError, match="but no WAL in"):
        await three.start(wal_dir=tmp_path / "empty")
    assert list((tmp_path / "empty").iterdir()) == []


async def test_the_wal_of_another_member_is_not_adopted(three: Three, tmp_path: Path) -> None:
    other = shutil.copytree(tmp_path / "follower" / "member" / "wal", tmp_path / "other")
    _rot_value(three)
    await _expect_stop(three, "belong to different members", wal_dir=other)


async def test_a_newer_format_is_not_corruption(three: Three, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(header, "SCHEMA_VERSION", 2)
    monkeypatch.setattr(header, "UNCHECKED_VERSIONS", (1,))
    with pytest.raises(StartError, match="start the raftkv version that wrote it"):
        await three.start()
    assert three.repaired == []


@pytest.mark.parametrize("code", [errno.EACCES, errno.ENOSPC, errno.EIO])
async def test_only_an_unreadable_sector_counts_as_corruption(
    three: Three, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    def fail(_directory: Path) -> None:
        if not three.repaired:
            raise OSError(code, os.strerror(code))

    monkeypatch.setattr(startup, "check_directory", fail)
    if code == errno.EIO:
        await three.start()
        assert three.repaired == ["store"]
    else:
        await _expect_stop(three, "The data is not corrupt")


# --- salvage, when no peer has a snapshot -----------------------------------------------------------------------------


@pytest.fixture
def unaided(three: Three, monkeypatch: pytest.MonkeyPatch) -> Three:
    """One peer is down. The other is being repaired too, and has no records to give."""

    async def respond(_salvage: SelfSalvage, url: str, _wanted: object) -> peer_pb2.SalvageResponse | None:
        stuck = peer_pb2.SalvageResponse(member_id=three.follower.identity.member_id, is_stuck=True)
        return stuck if url == three.urls["follower"] else None

    for peer in three.peers:
        _stop(peer)
    monkeypatch.setattr(SelfSalvage, "_call", respond)
    return three


def _append(three: Three, hard_state: HardState, *entries: Entry) -> None:
    with closing(boot(three.config)) as booted:
        booted.wal.stage(hard_state, list(entries))
        booted.wal.sync()


async def test_a_store_that_has_diverged_is_not_salvaged(unaided: Three) -> None:
    write_marker(unaided.config.data_dir, Corrupt(f"its hash differs, {CHECKSUMS_INTACT}"))
    before = unaided.contents()
    with pytest.raises(StartError, match="no peer could help"):
        await unaided.start()
    assert (unaided.repaired, unaided.contents()) == ([], before)


async def test_salvage_keeps_an_uncommitted_entry_without_applying_it(unaided: Three) -> None:
    entry = Entry(TERM, LAST + 1, data=encode_batch(1, LAST + 1, [put(b"k", b"never committed")]))
    _append(unaided, HardState(TERM, VOTE, LAST), entry)
    write_marker(unaided.config.data_dir, Corrupt("a record does not match its checksum"))
    with closing(await Startup(unaided.config).open()) as booted:
        assert unaided.repaired == ["store"]
        assert (booted.applier.index, booted.storage.last_index()) == (LAST, LAST + 1)
        assert booted.store.get(booted.backend.read(), b"k").value == VALUE


@pytest.mark.parametrize("has_voted_since", [False, True])
async def test_a_wal_is_salvaged_only_with_its_last_vote(unaided: Three, has_voted_since: bool) -> None:
    candidate, later = b"\x5a" * 8, HardState(TERM + 2, VOTE, LAST)
    _append(unaided, HardState(TERM + 1, int.from_bytes(candidate), LAST))
    if has_voted_since:
        _append(unaided, later)
    flip(unaided.segment, candidate)
    if has_voted_since:
        assert await unaided.start() == later
    else:
        with pytest.raises(StartError, match="its last vote or its last entries are corrupt"):
            await unaided.start()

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
from types import SimpleNamespace
from typing import Any, Final
from unittest.mock import Mock

import pytest

from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.errors import StartError
from raftkv.pb import peer_pb2
from raftkv.raft.codec.records import encode_conf_state
from raftkv.raft.types import Entry, HardState
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.listener import Listener
from raftkv.rpc.service import Service, build_routes
from raftkv.server.bootstrap.data_dir import Booted, Ids, boot
from raftkv.server.errors import CHECKSUMS_INTACT, Cause, Corrupt, CorruptWal
from raftkv.server.repair import conflict, history, kept_files, rebuild, salvage, startup, survey
from raftkv.server.repair.history import read_history
from raftkv.server.repair.identity import SavedIdentity, other_urls, read_identity, salvage_identity, write_identity
from raftkv.server.repair.marker import read_marker, write_marker
from raftkv.server.repair.salvage import SelfSalvage
from raftkv.server.repair.startup import Startup
from raftkv.server.transport import protocol
from raftkv.server.transport.callers import Callers
from raftkv.server.transport.link import peer_channel
from raftkv.server.transport.protocol import Identity
from raftkv.server.transport.snapshot_server import SnapshotServer
from raftkv.state.apply.batch import encode_batch
from raftkv.storage.backend import header
from raftkv.storage.backend.errors import CorruptionError, NoSpaceError
from raftkv.storage.backend.schema import pack_revision
from raftkv.storage.backend.snapshot.received import ReceivedSnapshot
from raftkv.storage.wal import files
from raftkv.storage.wal.errors import WalFormatError
from raftkv.storage.wal.wal import Wal
from raftkv.tools.snapshot.rebuild import rebuild as rebuild_command
from raftkv.version import RAFTKV_VERSION
from tests.support.patience import PATIENCE_S
from tests.support.salvage import flip, put
from tests.unit.server.peers_support import SECRET, digests, no_inspection, peer_service

NAMES: Final = ("ours", "leader", "follower")
TERM, VOTE, LAST = 3, 0xB0B, 6
VALUE: Final = b"the right value"


class Peer:
    """A store behind the peer service, with the Raft state that a test gives it."""

    def __init__(self, booted: Booted, sock: socket.socket) -> None:
        self.booted, self.sock = booted, sock
        self.identity = Identity(booted.cluster_id, booted.member_id, booted.data_id, SECRET)
        self.members = booted.members
        self.callers = Callers(booted.cluster_id, None, digests(booted.member_id, *(each.id for each in self.members)))
        self.probe = peer_pb2.ProbeResponse(version=RAFTKV_VERSION, term=TERM, last_index=LAST)
        self.checksums = peer_pb2.Ballot.INTACT
        self.also_knows: list[peer_pb2.MemberRecord] = []
        loop, conf_state = asyncio.get_running_loop(), encode_conf_state(booted.applier.conf_state)
        self.snapshots = SnapshotServer(loop, booted.backend, lambda: conf_state, lambda _member, _received: None)
        host: Any = self
        self.listener = Listener(loop, build_routes((peer_service(host, self.snapshots).service(no_inspection),)))

    def accepts(self, _peer_id: int, _data_id: int) -> bool:
        return True

    async def newer_urls(self, _member_id: int) -> tuple[str, ...]:
        return ()

    def on_forwarded(self, _call: object, _request: object) -> None:
        raise AssertionError

    on_replace = on_forwarded

    def probed(self) -> peer_pb2.ProbeResponse:
        return self.probe

    def ballot(self, _caller: int, _request: peer_pb2.BallotRequest) -> peer_pb2.Ballot:
        return peer_pb2.Ballot(checksums=self.checksums)

    def known_members(self, **_options: bool) -> peer_pb2.MembersResponse:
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
        urls = other_urls(ours.members, ours.member_id)
        write_identity(self.config.data_dir, SavedIdentity(self.ids, "", urls, SECRET.hex()))
        self._stack = stack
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

    async def serve_peers(self, service: Service) -> None:
        listener = self._stack.enter_context(closing(Listener(asyncio.get_running_loop(), build_routes((service,)))))
        await listener.start(self._sockets["ours"].dup())

    async def start(self, *, crashed: bool = True, listens: bool = False, **changes: Any) -> HardState:
        """Checks that the member has its identity and the right data, and returns its hard state. Without `crashed`,
        only a node would read the whole store."""
        serve_peers = self.serve_peers if listens else None
        booted = await Startup(replace(self.config, **changes), serve_peers=serve_peers).open(crashed=crashed)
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


def _malformed(*_args: object) -> Any:
    return SimpleNamespace(SerializeToString=lambda **_options: b"\xff")


def _os_error(code: int) -> Mock:
    return Mock(side_effect=OSError(code, os.strerror(code)))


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
    called_back = {"listens": True, "auto_repair_timeout_s": PATIENCE_S} if fault == "no identity file" else {}
    assert await three.start(initial_cluster={}, **called_back) == HardState(TERM, VOTE, LAST)
    assert three.repaired == ["store"]


async def test_next_peer_is_tried_after_a_corrupt_snapshot(three: Three, monkeypatch: pytest.MonkeyPatch) -> None:
    finish, rejected = ReceivedSnapshot.finish, []

    def reject_first(received: ReceivedSnapshot, *arguments: Any) -> None:
        if not rejected:
            rejected.append(received)
            raise CorruptionError(Path("snapshot"), "a record is changed", "fetch it again")
        finish(received, *arguments)

    monkeypatch.setattr(ReceivedSnapshot, "finish", reject_first)
    _rot_value(three)
    await three.start()
    assert [peer.snapshots.sent for peer in three.peers] == [1, 1]


@pytest.mark.parametrize("crashed", [True, False])
async def test_store_is_verified_before_it_is_opened_only_after_a_crash(
    three: Three, monkeypatch: pytest.MonkeyPatch, crashed: bool
) -> None:
    checked: list[Path] = []
    monkeypatch.setattr(startup, "check_directory", checked.append)
    await three.start(crashed=crashed)
    assert checked == [three.store_dir] * crashed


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


@pytest.mark.slow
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


@pytest.mark.parametrize("fault", ["down", "malformed", "slow"])
async def test_a_peer_without_a_verdict_has_not_verified_its_store(
    three: Three, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    if fault == "down":
        _stop(three.leader)
    elif fault == "malformed":
        monkeypatch.setattr(three.leader, "ballot", _malformed)
    else:
        monkeypatch.setattr(survey, "VERIFY_TIMEOUT_S", 0)
    leader = three.leader.identity.member_id
    reason = await survey.verify_peer(three.follower.identity, leader, three.urls["leader"], LAST, None)
    assert reason.startswith("did not verify its store")


async def test_a_failed_installation_is_retried_only_by_the_next_start(three: Three) -> None:
    """The WAL may have changed, so it must be read again first."""
    _rot_value(three)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rebuild, "install", install := _os_error(errno.EIO))
        with pytest.raises(StartError, match="cannot be repaired: rebuilding"):
            await three.start()
    assert install.call_count == 1
    assert await three.start() == HardState(TERM, VOTE, LAST)


async def test_a_disk_that_corrupts_every_repair_stops_the_member(
    three: Three, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(startup, "MAX_REPAIRS_PER_START", 2)
    monkeypatch.setattr(startup, "check_directory", _os_error(errno.EIO))
    with pytest.raises(StartError, match="cannot be read"):
        await three.start()
    assert three.repaired == ["store", "store"]


async def test_a_repair_succeeds_without_its_history(three: Three, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "write_checked", _os_error(errno.ENOSPC))
    _rot_value(three)
    assert await three.start() == HardState(TERM, VOTE, LAST)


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
    before = three.contents()
    with pytest.raises(StartError, match="has not shown that it is a member") as raised:
        await rebuild_command(three.config.data_dir, three.wal_dir, three.urls["follower"])
    assert ("Start this member" in raised.value.hint, three.contents()) == (True, before)
    await three.start(listens=True, auto_repair_timeout_s=PATIENCE_S)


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
    "but odd does not": lambda three: three.follower.also_knows.append(
        peer_pb2.MemberRecord(ID=9, name="odd", peerURLs=["http://127.0.0.1:port"])
    ),
    "is not a raftkv member": lambda three: setattr(three.follower, "probed", _malformed),
    f"no leader in term {TERM + 1}": lambda three: setattr(three.follower.probe, "term", TERM + 1),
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


async def test_wal_is_not_replaced_if_the_others_are_no_quorum(three: Three) -> None:
    learner = three.follower.identity.member_id
    for peer in three.peers:
        peer.members._by_id[learner] = replace(peer.members._by_id[learner], is_learner=True)
    shutil.rmtree(three.wal_dir)
    await _expect_stop(three, "the other members are no quorum.*--force-new-cluster")


async def test_a_member_that_the_snapshot_adds_must_respond_too(three: Three, monkeypatch: pytest.MonkeyPatch) -> None:
    finish = ReceivedSnapshot.finish

    def add_member(received: ReceivedSnapshot, *arguments: Any) -> None:
        finish(received, *arguments)
        for peer in three.peers:
            peer.also_knows = [peer_pb2.MemberRecord(ID=9, peerURLs=[three.urls["absent"]])]

    monkeypatch.setattr(ReceivedSnapshot, "finish", add_member)
    _rot_wal(three)
    await _expect_stop(three, "a member was added during the repair")


async def test_no_other_member_vouches_for_the_sender_of_a_snapshot(three: Three, monkeypatch) -> None:
    finish = ReceivedSnapshot.finish

    def swap_addresses(received: ReceivedSnapshot, *arguments: Any) -> None:
        finish(received, *arguments)
        three.leader.identity, three.follower.identity = three.follower.identity, three.leader.identity

    monkeypatch.setattr(ReceivedSnapshot, "finish", swap_addresses)
    _rot_wal(three)
    await _expect_stop(three, "the sender of the snapshot must respond.*another member listens")


class Killed(BaseException):
    pass


@pytest.mark.slow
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


async def test_a_corrupt_wal_that_cannot_be_kept_is_deleted(three: Three, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(os, "rename", _os_error(errno.ENOSPC))
        kept_files.retire_wal(three.wal_dir)
    assert list(three.wal_dir.rglob("*.wal")) == []


async def test_only_the_rebuild_command_ends_a_conflict(three: Three) -> None:
    conflict.record_conflict(three.config, LAST)
    await _expect_stop(three, conflict.CONFLICT)
    assert (await rebuild_command(three.config.data_dir, three.wal_dir, three.urls["follower"])).wal_replaced
    assert await three.start() == HardState(TERM, three.ids.member_id, LAST)
    assert three.repaired == []


async def test_volume_that_is_mounted_late_keeps_its_conflict(three: Three) -> None:
    """The checks before the wait for the cluster have seen an empty directory."""
    conflict.record_conflict(three.config, LAST)
    data_dir = three.config.data_dir
    volume = data_dir.rename(data_dir.with_name("unmounted"))

    async def mount() -> None:
        if volume.exists():
            volume.rename(data_dir)

    with pytest.raises(StartError, match=conflict.CONFLICT):
        await Startup(three.config, on_busy=mount).open()
    assert conflict.has_conflict(data_dir)


# --- no repair --------------------------------------------------------------------------------------------------------


async def _expect_stop(three: Three, pattern: str, **changes: Any) -> None:
    before = three.contents()
    with pytest.raises(StartError, match=pattern):
        await three.start(**changes)
    assert three.contents() == before
    assert three.repaired == []


async def test_an_older_peer_stops_only_the_first_start_of_this_release(three: Three) -> None:
    three.leader.probe.version = "0.6.0"
    await _expect_stop(three, "is too old: it runs raftkv 0.6.0.*Nothing was changed.*in steps.*stop all members")
    saved = read_identity(three.config.data_dir) or salvage_identity(three.config.data_dir)
    assert saved is not None
    write_identity(three.config.data_dir, saved._replace(release=RAFTKV_VERSION))
    await three.start()
    write_marker(three.config.data_dir, CorruptWal("a bad frame"))
    await _expect_stop(three, "the leader, .*, is too old")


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


async def test_a_wal_in_a_newer_format_is_not_replaced(three: Three, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Wal, "open", Mock(side_effect=WalFormatError(three.segment, 0, "format 99")))
    await _expect_stop(three, "Use the version of raftkv that wrote it")
    _rot_value(three)
    await _expect_stop(three, "Use the version of raftkv that wrote it")


async def test_a_wal_with_unknown_metadata_is_not_replaced(three: Three) -> None:
    shutil.rmtree(three.wal_dir)
    Wal.create(three.wal_dir, b"of a later release").close()
    _rot_value(three)
    await _expect_stop(three, "not written by this version")


async def test_a_member_without_any_intact_ids_is_not_repaired(three: Three) -> None:
    _flip(three.segment, 40)
    shutil.rmtree(three.store_dir)
    (three.config.data_dir / "member" / "identity").unlink()
    await _expect_stop(three, "has the ids of this member")


async def test_a_directory_that_the_peers_reject_is_not_repaired(three: Three, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Peer, "accepts", lambda *_: False)
    _rot_value(three)
    await _expect_stop(three, "cannot be repaired: the member at .* rejected the request")


async def test_another_cluster_is_no_source(three: Three) -> None:
    for peer in three.peers:
        peer.identity = peer.identity._replace(cluster_id=1)
    _rot_value(three)
    await _expect_stop(three, "belongs to another cluster")


async def test_a_corrupt_member_cannot_force_a_new_cluster(three: Three) -> None:
    _rot_value(three)
    await _expect_stop(three, "Use --force-new-cluster on another member", force_new_cluster=True)


async def test_corruption_is_recorded_even_without_auto_repair(three: Three) -> None:
    with pytest.raises(StartError, match="raftkv rebuild"):
        startup.record(replace(three.config, auto_repair=False), Corrupt("a bad record"), has_peers=True)
    await _expect_stop(three, "a bad record", auto_repair=False)


def test_a_member_that_cannot_record_its_fault_is_not_to_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = load([f"--data-dir={tmp_path}"], {})
    monkeypatch.setattr(startup, "write_marker", _os_error(errno.EROFS))
    monkeypatch.setattr(conflict, "write_checked", _os_error(errno.EROFS))
    with pytest.raises(StartError, match="cannot be recorded"):
        startup.record(config, Corrupt("a bad record"), has_peers=True)
    assert "Do not restart it" in conflict.record_conflict(config, LAST)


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


def _diverged_on_a_full_disk(data_dir: Path) -> None:
    write_marker(data_dir, Corrupt("", Cause.DIVERGED))


def _diverged_before_the_wal_was_lost(data_dir: Path) -> None:
    write_marker(data_dir, Corrupt("its hash differs", Cause.DIVERGED))
    write_marker(data_dir, CorruptWal("a frame does not match its checksum"))


DIVERGED: Final[dict[str, Callable[[Path], object]]] = {
    "full disk": _diverged_on_a_full_disk,
    "WAL too": _diverged_before_the_wal_was_lost,
    "0.3.0": lambda path: (path / "member/corrupt-store").write_text(f"its hash differs, {CHECKSUMS_INTACT}"),
    "0.3.0 on a full disk": lambda path: (path / "member/corrupt-store").touch(),
}


@pytest.mark.slow
@pytest.mark.parametrize("marker", DIVERGED)
async def test_a_store_that_may_have_diverged_is_not_salvaged(unaided: Three, marker: str) -> None:
    DIVERGED[marker](unaided.config.data_dir)
    before = unaided.contents()
    with pytest.raises(StartError, match=r"no peer could help.*differs? from that of the cluster.*raftkv salvage"):
        await unaided.start()
    assert (unaided.repaired, unaided.contents()) == ([], before)


@pytest.mark.slow
async def test_damage_that_was_recorded_on_a_full_disk_is_salvaged(unaided: Three) -> None:
    write_marker(unaided.config.data_dir, Corrupt(""))
    await unaided.start()
    assert unaided.repaired == ["store"]


@pytest.mark.slow
@pytest.mark.parametrize("is_restored", [False, True])
async def test_a_peer_gives_records_only_within_one_history(
    three: Three, monkeypatch: pytest.MonkeyPatch, is_restored: bool
) -> None:
    """After a restore with the same settings, it has other values at the same revisions."""
    with closing(boot(three.config)) as booted:
        events = list(booted.backend.tables.events.items(booted.backend.read()))
        own = peer_pb2.MemberRecord(ID=booted.member_id, data_id=booted.data_id + is_restored).SerializeToString()

    async def respond(_salvage: SelfSalvage, _url: str, wanted: Any) -> peer_pb2.SalvageResponse:
        record = peer_pb2.SalvageResponse.Record
        records = [record(table="events", key=key, value=value) for key, value in events if key in wanted.revisions]
        records += [record(table="members", value=own)] * ("members" in wanted.tables)
        member_id = (three.follower if _url == three.urls["follower"] else three.leader).identity.member_id
        return peer_pb2.SalvageResponse(member_id=member_id, records=records, is_stuck=True)

    for peer in three.peers:
        _stop(peer)
    monkeypatch.setattr(SelfSalvage, "_call", respond)
    _rot_value(three)
    if is_restored:
        await _expect_stop(three, "live data has no intact copy")
    else:
        await three.start()
        assert three.repaired == ["store"]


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


async def test_a_failed_salvage_keeps_the_store(unaided: Three, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(salvage, "check_directory", _os_error(errno.EIO))
    write_marker(unaided.config.data_dir, Corrupt("a record does not match its checksum"))
    await _expect_stop(unaided, "salvaging it failed")


async def test_nothing_is_given_up_when_a_donor_stops_responding(
    unaided: Three, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may be about to serve a snapshot."""
    status, asked = SelfSalvage._call, []

    async def respond(own: SelfSalvage, url: str, wanted: Any) -> peer_pb2.SalvageResponse | None:
        asked.extend(wanted.revisions)
        return None if wanted.revisions else await status(own, url, wanted)

    monkeypatch.setattr(SelfSalvage, "_call", respond)
    monkeypatch.setattr(salvage, "GRACE_S", 0)
    _rot_value(unaided)
    await _expect_stop(unaided, "no peer could help")
    assert asked


REVISIONS: Final = [pack_revision(2, 0), pack_revision(3, 0)]
WANTED: Final = peer_pb2.SalvageRequest(revisions=REVISIONS).SerializeToString()


async def _donated(three: Three, caller: Identity, request: bytes = WANTED) -> list[bytes]:
    """The revisions that the stopped member gives to the caller during its repair."""
    loop = asyncio.get_running_loop()
    with (
        rebuild.open_rebuild(three.config.data_dir, three.wal_dir, None) as opened,
        closing(SelfSalvage(three.config, opened, [three.urls["follower"]], None)) as donor,
        closing(Listener(loop, build_routes((donor.service(),)))) as listener,
    ):
        await listener.start(three._sockets["ours"].dup())
        with closing(peer_channel(loop, three.urls["ours"], tls=None)) as channel:
            raw = await channel.unary_future(protocol.SALVAGE, request, PATIENCE_S, caller.metadata(0))
    return [each.key for each in peer_pb2.SalvageResponse.FromString(raw).records]


@pytest.mark.parametrize(("max_bytes", "count"), [(1 << 20, 2), (1, 1)])
async def test_a_peer_gets_records_up_to_the_size_limit(
    three: Three, monkeypatch: pytest.MonkeyPatch, max_bytes: int, count: int
) -> None:
    monkeypatch.setattr(salvage, "MAX_RESPONSE_BYTES", max_bytes)
    assert await _donated(three, three.follower.identity) == REVISIONS[:count]


async def test_another_cluster_gets_no_records(three: Three) -> None:
    with pytest.raises(RpcError, match=protocol.TEXT_OTHER_CLUSTER):
        await _donated(three, three.follower.identity._replace(cluster_id=1))


@pytest.mark.parametrize("secret", [b"", b"guessed"])
async def test_a_stranger_gets_no_records(three: Three, secret: bytes) -> None:
    with pytest.raises(RpcError, match=protocol.TEXT_UNPROVEN):
        await _donated(three, three.follower.identity._replace(secret=secret))


async def test_the_key_that_a_member_shows_to_an_unlisted_caller_gets_no_records(three: Three) -> None:
    """See `SplitCluster`."""
    with pytest.raises(RpcError, match=protocol.TEXT_WRONG_MEMBER):
        await _donated(three, three.follower.identity._replace(member_id=0))


async def test_a_removed_member_gets_no_records(three: Three) -> None:
    with closing(boot(three.config)) as booted:
        booted.members.remove(booted.backend.begin_write(), three.follower.identity.member_id)
        booted.backend.make_durable()
    with pytest.raises(RpcError, match=protocol.TEXT_REMOVED):
        await _donated(three, three.follower.identity)


async def test_a_malformed_request_gets_no_records(three: Three) -> None:
    with pytest.raises(RpcError) as raised:
        await _donated(three, three.follower.identity, b"\xff")
    assert raised.value.code is Code.UNAVAILABLE


async def test_a_member_that_reaches_itself_at_the_address_of_a_peer_is_no_donor(three: Three) -> None:
    with (
        rebuild.open_rebuild(three.config.data_dir, three.wal_dir, None) as opened,
        closing(SelfSalvage(three.config, opened, (three.urls["ours"],), None)) as own,
        closing(Listener(asyncio.get_running_loop(), build_routes((own.service(),)))) as listener,
    ):
        await listener.start(three._sockets["ours"].dup())
        assert not await own.attempt([three.urls["ours"]])
        assert own.decision is salvage.Decision.AWAIT_SNAPSHOT

"""The revision jump: where it goes, when it is due, and what its log entry does."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from raftkv.pb import peer_pb2
from raftkv.raft.types import Entry
from raftkv.state.apply.batch import Kind, encode_batch
from raftkv.state.mvcc.jump import LAP, MAX_REVISION, agreed_clock, jump_target
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.schema import Meta, pack_consistent_index
from raftkv.system.member_paths import MemberPaths
from raftkv.tools.snapshot.restore import restore
from raftkv.tools.snapshot.save import save_offline
from tests.support.stopped_member import booted
from tests.unit.server.backup_support import TERM, config, live, put


def at(year: int, later_s: float = 0) -> float:
    return datetime(year, 3, 1, tzinfo=UTC).timestamp() + later_s


def jump(seen: int, target: int):
    return Kind.REVISION_JUMP, peer_pb2.RevisionJump(seen=seen, target=target)


def apply(member, *requests) -> None:
    first = member.applier.index + 1
    log = [
        Entry(TERM, index, data=encode_batch(1, index, [(kind, request.SerializeToString())]))
        for index, (kind, request) in enumerate(requests, first)
    ]
    member.wal.stage(None, log)
    member.wal.sync()
    member.applier.apply(log)
    member.backend.commit()


@pytest.fixture
def snapshot(tmp_path):
    live(config(tmp_path / "old"), [put(1), put(2)])
    save_offline(tmp_path / "old", None, tmp_path / "backup.db")
    return tmp_path / "backup.db"


def test_a_right_clock_gives_the_same_target_whatever_is_restored():
    for revision in (10**9, jump_target(1, at(2027, -1)) + 5000):
        assert jump_target(revision, at(2027)) == jump_target(1, at(2027))


@pytest.mark.parametrize(
    ("known_s", "members", "agreed_s"),
    [
        ([100], 1, 100),
        ([100], 3, None),
        ([100, 101], 3, 101),
        ([100, 3700], 3, None),
        ([3700, 100, 101], 3, 101),
        ([0, 3700, 100], 3, 100),
        ([100, 3700], 2, 3700),
        ([100, 101, 3700], 5, None),
        ([100, 101, 102, 3700], 5, 102),
        ([0, 100, 101, 102], 5, 101),
    ],
)
def test_a_minority_of_the_clocks_never_decides(known_s, members, agreed_s):
    assert agreed_clock(known_s, members) == agreed_s


def test_revisions_stay_exact_in_lua_for_decades():
    assert jump_target(1, at(2027)) < jump_target(1, at(2057)) < 10**14 == MAX_REVISION


@pytest.mark.parametrize("year", [1970, 2001, 2027, 2100, 9999])
@pytest.mark.parametrize("revision", [1, 10**9, 5 * 10**13, 1 << 62])
def test_any_clock_gives_a_jump_and_a_later_one_for_the_next_restore(year, revision):
    first = jump_target(revision, at(year))
    assert first > revision + 10**6
    assert first < MAX_REVISION or first <= revision + LAP
    for restored in (revision, first + 100):  # the same file, and one of the restored cluster
        assert first + 100_000 < jump_target(restored, at(year, 60)) < first + 10**7


@pytest.mark.parametrize(("bump", "is_due"), [(None, True), (0, False), (7, False)])
def test_a_restore_leaves_a_jump_due_unless_it_was_given_a_bump(tmp_path, snapshot, bump, is_due):
    restore(config(tmp_path / "first"), snapshot)
    save_offline(tmp_path / "first", None, snapshot)  # its jump is still due
    restore(settings := config(tmp_path / "second"), snapshot, bump=bump)
    with booted(settings) as member:
        assert (member.store.jump_due_after is not None, member.store.current_revision) == (is_due, 3 + (bump or 0))


def test_the_jump_stays_due_across_restarts_and_only_the_first_proposal_counts(tmp_path, snapshot):
    restore(settings := config(tmp_path / "new"), snapshot)
    with booted(settings) as member:
        apply(member, put(3))
    with booted(settings) as member:
        assert member.store.jump_due_after is not None
        apply(member, jump(3, 1000), put(4), jump(4, 2000))
    with booted(settings) as member:
        store = member.store
        assert (store.jump_due_after, store.compacted_revision, store.current_revision) == (None, 1000, 1001)


def test_a_jump_never_goes_back(tmp_path, snapshot):
    restore(settings := config(tmp_path / "new"), snapshot)
    with booted(settings) as member:
        apply(member, put(3), jump(3, 4))
        assert (member.store.current_revision, member.store.jump_due_after is not None) == (4, True)


def test_an_earlier_jump_in_the_log_of_a_forced_cluster_is_replayed_but_does_not_count(tmp_path):
    live(config(tmp_path), [put(1), jump(2, 1000), put(2)], applied=0)
    with booted(config(tmp_path, force_new_cluster="true")) as member:
        member.applier.apply(member.storage.entries(1, 4, 1 << 20))
        assert (member.store.current_revision, member.store.jump_due_after) == (1001, 3)
        apply(member, jump(1001, 2000))
        assert (member.store.current_revision, member.store.jump_due_after) == (2000, None)


@pytest.mark.parametrize(("bump", "is_due"), [(None, True), (0, False)])
def test_forcing_a_member_that_has_never_served_changes_nothing(tmp_path, snapshot, bump, is_due):
    restore(config(tmp_path / "new"), snapshot, bump=bump)
    with booted(config(tmp_path / "new", force_new_cluster="true")) as member:
        assert (member.store.jump_due_after is not None) == is_due
    with booted(config(tmp_path / "empty", force_new_cluster="true")) as member:
        assert member.store.jump_due_after is None


def test_no_jump_is_due_once_a_release_without_jumps_has_applied_entries(tmp_path, snapshot):
    restore(settings := config(tmp_path / "new"), snapshot)
    with booted(settings) as member:
        member.wal.stage(None, [Entry(TERM, 2)])
        member.wal.sync()
    backend = Backend.open(MemberPaths(settings.data_dir).store)
    backend.tables.meta.put(backend.begin_write(), Meta.CONSISTENT_INDEX, pack_consistent_index(2, TERM))
    backend.commit()
    backend.close()
    with booted(settings) as member:
        assert member.store.jump_due_after is None

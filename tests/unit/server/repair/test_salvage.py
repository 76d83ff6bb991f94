"""Whatever is corrupt in the only member: what is intact is served, and nothing older passes for current."""

from __future__ import annotations

import errno
import shutil
import tracemalloc
from contextlib import closing, suppress
from pathlib import Path
from random import Random
from typing import NamedTuple
from unittest.mock import Mock

import pytest

from chaos.faults.corruption import Kind as Damage
from chaos.faults.corruption import corrupt, nonzero_sectors
from raftkv.errors import StartError
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.server.bootstrap.data_dir import boot
from raftkv.server.errors import Cause, Corrupt
from raftkv.server.repair import kept_files, rebuild, salvage
from raftkv.server.repair.history import read_history
from raftkv.server.repair.marker import write_marker
from raftkv.server.repair.startup import Startup
from raftkv.state.apply.batch import Kind
from raftkv.state.mvcc.compression import decompress_event
from raftkv.state.mvcc.prefix_quotas import PrefixQuota, write_quotas
from raftkv.storage.backend.schema import CURRENT_HEADER, Meta, pack_revision
from raftkv.storage.wal.remains import read_remains
from raftkv.tools.snapshot.restore import restore
from raftkv.tools.snapshot.salvage import Report, salvage_snapshot
from raftkv.tools.snapshot.salvage_sources import Source
from raftkv.tools.snapshot.save import save_offline
from raftkv.version import PROTOCOL_VERSION
from tests.support.salvage import (
    Contents,
    Writer,
    contents_of,
    flip,
    put,
    put_if,
    settings,
    store_file,
    wal_file,
    zero_pages,
)


async def started(data_dir: Path) -> tuple[Contents, int]:
    """Its contents once it has replayed its WAL, and the revision that it would compact at."""
    with closing(await Startup(settings(data_dir)).open(crashed=True)) as member:
        if (first := member.applier.index + 1) <= member.storage.last_index():
            member.backend.reserve(8 << 20)
            member.applier.apply(member.storage.entries(first, member.storage.last_index() + 1, 1 << 30))
        return contents_of(member), member.store.lost_before


def files_of(*paths: Path) -> dict[Path, bytes]:
    return {each: each.read_bytes() for path in paths for each in (path, *path.rglob("*")) if each.is_file()}


def salvaged(work: Path, *sources: Path) -> tuple[Contents, Report]:
    before = files_of(*sources)
    (work / "scratch").mkdir()
    report = salvage_snapshot([Source(each) for each in sources], work / "salvaged.db", work / "scratch")
    assert files_of(*sources) == before
    restore(settings(work / "new"), work / "salvaged.db")
    with closing(boot(settings(work / "new"))) as member:
        assert member.store.jump_due_after is not None, "clients may have seen later revisions"
        return contents_of(member), report


def values(contents: Contents) -> dict[bytes, bytes]:
    return {key: state.value for key, state in contents.keys.items()}


# --- any corruption ---------------------------------------------------------------------------------------------------


COMPACTED = 100


def events_from(contents: Contents, first: bytes) -> dict[bytes, bytes]:
    return {revision: decompress_event(event) for revision, event in contents.events.items() if revision >= first}


class Original(NamedTuple):
    data_dir: Path
    contents: Contents
    earlier: bytes
    """The data file at an earlier checkpoint."""


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Original:
    root, rng = tmp_path_factory.mktemp("original"), Random(1)
    writer = Writer(root / "live")
    for _ in range(3):
        writer.write_randomly(rng, 50)
        writer.checkpoint()
    with store_file(writer.data_dir).open("rb") as file:
        earlier = file.read(4 << 20)
    writer.compact(COMPACTED)
    writer.write_randomly(rng, 60)
    writer.checkpoint()
    writer.write_randomly(rng, 10)
    return Original(root / "crashed", writer.crash(root / "crashed"), earlier)


def damage(rng: Random, path: Path, earlier: bytes = b"", kind: Damage | None = None) -> None:
    content = path.read_bytes()
    patch = corrupt(rng, kind or rng.choice(list(Damage)), content, nonzero_sectors(content), earlier)
    if patch is not None:
        with path.open("r+b") as file:
            file.seek(patch.offset)
            file.write(patch.data)


async def check_any_corruption(original: Original, work: Path, seed: int) -> None:
    rng, data_dir, right = Random(seed), work / "data", original.contents
    shutil.copytree(original.data_dir, data_dir)
    target = rng.choice((store_file, store_file, store_file, wal_file))(data_dir)
    hits = rng.choice((1, 1, 3, 20))
    for _ in range(hits):
        damage(rng, target, original.earlier if target.suffix == ".mdb" else b"")
    with suppress(StartError):
        found, lost_before = await started(data_dir)
        assert found[:3] == right[:3]
        readable = pack_revision(max(lost_before, COMPACTED), 0)
        assert events_from(found, readable) == events_from(right, readable)
        return
    found, report = salvaged(work, data_dir)
    assert report.losses.has_live_data
    assert not set(report.losses.keys) & set(found.keys)
    if not (report.losses.entries or report.losses.problems):
        assert values(found) == {key: value for key, value in values(right).items() if key not in report.losses.keys}
        assert len(report.losses.keys) <= 30 * hits  # no more than a page holds


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [*range(15), *(pytest.param(each, marks=pytest.mark.nightly) for each in range(15, 200))]
)
async def test_any_corruption_costs_only_what_it_has_hit(original: Original, tmp_path: Path, seed: int) -> None:
    await check_any_corruption(original, tmp_path, seed)
    shutil.rmtree(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(each, marks=pytest.mark.nightly) for each in range(3, 30))])
def test_corrupt_copies_complete_each_other(original: Original, tmp_path: Path, seed: int) -> None:
    rng, copies = Random(seed), [tmp_path / name for name in "abc"]
    for copy in copies:
        shutil.copytree(original.data_dir, copy)
        for path in (*[store_file(copy)] * 6, wal_file(copy)):
            damage(rng, path, kind=Damage.FLIPPED_BITS)
    found, report = salvaged(tmp_path, *copies)
    assert not any(report.losses.rank)
    assert found.keys == original.contents.keys
    assert events_from(found, b"") == events_from(original.contents, b"")
    shutil.rmtree(tmp_path)


# --- particular cases -------------------------------------------------------------------------------------------------


@pytest.fixture
def writer(tmp_path: Path) -> Writer:
    """Revisions 2 to 6."""
    writer = Writer(tmp_path / "live")
    for key, value in ((b"a", b"OLD-A"), (b"b", b"OLD-B"), (b"a", b"NEW-A"), (b"b", b"NEW-B"), (b"c", b"NEW-C")):
        writer.write(put(key, value))
    writer.checkpoint()
    return writer


async def test_a_superseded_revision_costs_the_history_before_its_successor(writer: Writer, tmp_path: Path) -> None:
    right = writer.crash(data_dir := tmp_path / "data")
    flip(store_file(data_dir), b"OLD-A")
    corrupt_file = store_file(data_dir).read_bytes()
    found, lost_before = await started(data_dir)
    assert (found[:3], lost_before) == (right[:3], 4)
    assert [each.lost_history_before for each in read_history(data_dir).recent] == [4]
    assert (store_file(data_dir).parent / kept_files.KEPT_NAME / "data.mdb").read_bytes() == corrupt_file


async def test_a_leaf_without_its_first_sector_keeps_its_records(writer: Writer, tmp_path: Path) -> None:
    right = writer.crash(data_dir := tmp_path / "data")
    data = bytearray(store_file(data_dir).read_bytes())
    page = data.index(b"NEW-C") // 4096 * 4096
    data[page : page + 512] = bytes(512)
    store_file(data_dir).write_bytes(data)
    assert await started(data_dir) == (right, 0)


@pytest.mark.slow
@pytest.mark.parametrize("value", [Random(1).randbytes(9000), Random(1).randbytes(3000) * 9], ids=["plain", "zstd"])
def test_a_large_value_outlives_its_leaf(writer: Writer, tmp_path: Path, value: bytes) -> None:
    writer.write(put(b"large", value), put(b"d", b"NEW-D"))
    writer.checkpoint()
    writer.crash(data_dir := tmp_path / "data")
    data = bytearray(store_file(data_dir).read_bytes())
    page = data.index(b"NEW-D") // 4096 * 4096
    data[page : page + 4096] = bytes(4096)
    store_file(data_dir).write_bytes(data)
    found, report = salvaged(tmp_path, data_dir)
    assert (values(found), report.losses.keys) == ({b"large": value}, [b"a", b"b", b"c", b"d"])


async def test_the_wal_is_replayed_before_history_is_given_up(writer: Writer, tmp_path: Path) -> None:
    """The transaction was acknowledged, but would be rejected by a store that is compacted already."""
    read = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"a", revision=2))
    write = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"d", value=b"NEW-D"))
    writer.write((Kind.TXN, rpc_pb2.TxnRequest(success=[read, write]).SerializeToString()))
    right = writer.crash(data_dir := tmp_path / "data")
    flip(store_file(data_dir), b"OLD-A")
    assert (await started(data_dir))[0][:3] == right[:3]
    assert b"d" in right.keys


async def test_a_value_that_the_wal_overwrites_is_only_history(writer: Writer, tmp_path: Path) -> None:
    writer.write(put_if(rpc_pb2.Compare(key=b"a", target="MOD", mod_revision=4), b"a", b"NEWEST-A"))
    right = writer.crash(data_dir := tmp_path / "data")
    flip(store_file(data_dir), b"NEW-A")
    found, lost_before = await started(data_dir)
    assert (found[:3], lost_before) == (right[:3], 7)


async def test_a_lost_value_is_named_and_its_predecessor_not_served(writer: Writer, tmp_path: Path) -> None:
    writer.crash(data_dir := tmp_path / "data")
    flip(store_file(data_dir), b"NEW-A")
    before = store_file(data_dir).read_bytes()
    with pytest.raises(StartError, match=r"no intact copy: the keys 'a'.*`raftkv salvage [^<]*`$"):
        await started(data_dir)
    assert store_file(data_dir).read_bytes() == before
    found, report = salvaged(tmp_path, data_dir)
    assert (values(found), report.losses.keys) == ({b"b": b"NEW-B", b"c": b"NEW-C"}, [b"a"])
    assert report.losses.history_before == found.revision


def test_a_corrupt_wal_needs_no_more_memory_than_its_files(writer: Writer, tmp_path: Path) -> None:
    writer.crash(data_dir := tmp_path / "data")
    flip(wal_file(data_dir), b"OLD-A")
    tracemalloc.start()
    try:
        remains = read_remains(wal_file(data_dir).parent, is_only_voter=True)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert remains.is_corrupt
    assert peak_bytes < 64 << 20


def test_an_older_snapshot_supplies_a_lost_value(writer: Writer, tmp_path: Path) -> None:
    writer.member.close()
    save_offline(writer.data_dir, None, tmp_path / "old.db")
    writer = Writer(writer.data_dir)
    writer.write(put(b"b", b"NEWEST-B"))
    right = writer.crash(data_dir := tmp_path / "data")
    flip(store_file(data_dir), b"NEW-A")
    flip(tmp_path / "old.db", b"NEW-C")
    found, report = salvaged(tmp_path, tmp_path / "old.db", data_dir)
    assert (found.keys, any(report.losses.rank)) == (right.keys, False)


def restored(writer: Writer, work: Path) -> Writer:
    """With the same settings, from `old.db`."""
    writer.member.close()
    save_offline(writer.data_dir, None, work / "old.db")
    restore(settings(work / "restored"), work / "old.db")
    return Writer(work / "restored")


def test_a_snapshot_from_before_a_restore_is_rejected(writer: Writer, tmp_path: Path) -> None:
    writer = restored(writer, tmp_path)
    writer.write(put(b"a", b"NEWEST-A"))
    writer.crash(data_dir := tmp_path / "data")
    with pytest.raises(StartError, match=r"data and .*old\.db are from (different|one) histor"):
        salvaged(tmp_path, data_dir, tmp_path / "old.db")
    assert not (tmp_path / "salvaged.db").exists()


@pytest.mark.parametrize("is_store_corrupt", [False, True])
async def test_a_wal_from_before_a_restore_is_rejected(writer: Writer, tmp_path: Path, is_store_corrupt: bool) -> None:
    old_wal = wal_file(writer.data_dir).parent
    restored(writer, tmp_path).member.close()
    if is_store_corrupt:
        flip(store_file(tmp_path / "restored"), b"OLD-A")
    before = files_of(store_file(tmp_path / "restored"))
    with pytest.raises(StartError, match=r"does not belong to the store.*restored, salvaged"):
        await Startup(settings(tmp_path / "restored", f"--wal-dir={old_wal}")).open()
    assert files_of(store_file(tmp_path / "restored")) == before
    (tmp_path / "scratch").mkdir()
    with pytest.raises(StartError, match=r"do not belong together.*--source-wal-dir"):
        salvage_snapshot([Source(tmp_path / "restored", old_wal)], tmp_path / "new.db", tmp_path / "scratch")


async def test_an_old_wal_is_rejected_after_the_restore_of_an_earlier_release(
    writer: Writer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old_wal = wal_file(writer.data_dir).parent
    monkeypatch.setattr("raftkv.tools.snapshot.restore.replace", lambda member, **_: member)  # it named no data id
    restored(writer, tmp_path).member.close()
    with pytest.raises(StartError, match="has a WAL of its own"):
        await Startup(settings(tmp_path / "restored", f"--wal-dir={old_wal}")).open()
    shutil.copytree(wal_file(tmp_path / "restored").parent, moved := tmp_path / "moved")
    (await Startup(settings(tmp_path / "restored", f"--wal-dir={moved}")).open()).close()


async def test_the_wal_of_a_copy_that_has_run_is_rejected(writer: Writer, tmp_path: Path) -> None:
    writer.crash(copy := tmp_path / "copy")
    for number, data_dir in enumerate((writer.data_dir, copy)):
        writer = Writer(data_dir, term=2, proposer=number)
        writer.write(put(b"a", b"%d" % number))
        writer.member.close()
    with pytest.raises(StartError, match="different entries at index 6"):
        await Startup(settings(tmp_path / "live", f"--wal-dir={wal_file(copy).parent}")).open()


@pytest.mark.slow
def test_a_lossy_result_is_not_taken_for_a_snapshot_of_its_cluster(writer: Writer, tmp_path: Path) -> None:
    writer.crash(data_dir := tmp_path / "data")
    flip(store_file(data_dir), b"NEW-A")
    salvaged(tmp_path, data_dir)
    (again := tmp_path / "again").mkdir()
    with pytest.raises(StartError, match="histor"):
        salvaged(again, tmp_path / "salvaged.db", data_dir)


def test_a_result_without_authentication_is_not_taken_for_a_snapshot(writer: Writer, tmp_path: Path) -> None:
    """It would be preferred to the corrupt store, and open the cluster to everyone without a warning."""
    backend, own = (
        writer.member.backend,
        peer_pb2.MemberRecord(ID=writer.member.member_id, data_id=writer.member.data_id),
    )
    writer.write((Kind.PUBLISH, own.SerializeToString()))
    backend.tables.meta.put(backend.begin_write(), Meta.AUTH_ENABLED, b"\x01")
    writer.checkpoint()
    writer.crash(data_dir := tmp_path / "data")
    salvage_snapshot([Source(data_dir)], tmp_path / "open.db", tmp_path, disable_auth=True)
    zero_pages(store_file(data_dir), Meta.CONSISTENT_INDEX)
    with pytest.raises(StartError, match="histor"):
        salvaged(tmp_path, data_dir, tmp_path / "open.db")


@pytest.mark.slow
def test_a_result_does_not_supply_its_placeholders(writer: Writer, tmp_path: Path) -> None:
    """The empty value would pass for that of the lost revision."""
    own = peer_pb2.MemberRecord(ID=writer.member.member_id, data_id=writer.member.data_id)
    writer.write(put(b"a", b"NEWEST-A"), (Kind.PUBLISH, own.SerializeToString()))
    writer.crash(data_dir := tmp_path / "data")
    flip(store_file(data_dir), b"NEW-A")
    assert not salvaged(tmp_path, data_dir)[1].losses.has_live_data
    (again := tmp_path / "again").mkdir()
    with pytest.raises(StartError, match="histor"):
        salvaged(again, data_dir, tmp_path / "salvaged.db")


@pytest.mark.slow
def test_an_outdated_page_of_another_source_does_not_supply_a_lost_value(writer: Writer, tmp_path: Path) -> None:
    def index_page(data: bytes, revision: int) -> slice:
        start = data.index(b"the-key" + CURRENT_HEADER.pack(revision, 0, 7, revision - 6, 0)) // 4096 * 4096
        return slice(start, start + 4096)

    writer.write(put(b"the-key", b"OUTDATED"))
    writer.checkpoint()
    earlier = store_file(writer.data_dir).read_bytes()
    writer.write(put(b"the-key", b"CURRENT"))
    writer.checkpoint()
    writer.crash(first := tmp_path / "first")
    flip(store_file(first), b"CURRENT")
    shutil.copytree(first, second := tmp_path / "second")
    data = bytearray(store_file(second).read_bytes())
    data[index_page(bytes(data), 8)] = earlier[index_page(earlier, 7)]
    store_file(second).write_bytes(data)
    found, report = salvaged(tmp_path, first, second)
    assert (values(found).get(b"the-key"), report.losses.keys) == (None, [b"the-key"])


@pytest.mark.slow
def test_quotas_count_the_keys_of_the_result(writer: Writer, tmp_path: Path) -> None:
    backend, store = writer.member.backend, writer.member.store
    writer.write((Kind.CLUSTER_VERSION, PROTOCOL_VERSION.encode()))
    quota = PrefixQuota(b"a", 0, 1, len(b"a" + b"NEW-A"), 1)
    store.quotas = write_quotas(backend.begin_write(), backend.tables, [quota], backend.reserve)
    writer.checkpoint()
    writer.crash(data_dir := tmp_path / "data")
    flip(store_file(data_dir), b"NEW-A")
    assert salvaged(tmp_path, data_dir)[1].losses.keys == [b"a"]
    with closing(boot(settings(tmp_path / "new"))) as member:
        assert [(each.used_keys, each.used_bytes) for each in member.store.all_quotas] == [(0, 0)]


@pytest.mark.slow
def test_the_checkpoint_file_replaces_a_lost_position(writer: Writer, tmp_path: Path) -> None:
    writer.write(put_if(rpc_pb2.Compare(key=b"d", target="MOD", mod_revision=0), b"d", b"NEW-D"))
    writer.checkpoint()
    right = writer.crash(data_dir := tmp_path / "data")
    zero_pages(store_file(data_dir), Meta.CONSISTENT_INDEX)
    found, report = salvaged(tmp_path, data_dir)
    assert (found.keys, report.losses.keys) == (right.keys, [])


@pytest.mark.slow
def test_a_wrecked_store_costs_no_key_of_an_older_snapshot(writer: Writer, tmp_path: Path) -> None:
    writer.write((Kind.USER_ADD, rpc_pb2.AuthUserAddRequest(name="somebody").SerializeToString()))
    writer.member.close()
    save_offline(writer.data_dir, None, tmp_path / "old.db")
    writer = Writer(writer.data_dir)
    writer.write(put(b"wrecked", b"value"))
    writer.member.close()
    save_offline(writer.data_dir, None, tmp_path / "new.db")
    for marker in (b"wrecked", b"somebody"):
        zero_pages(tmp_path / "new.db", marker)
    found, report = salvaged(tmp_path, tmp_path / "old.db", tmp_path / "new.db")
    assert values(found) == {b"a": b"NEW-A", b"b": b"NEW-B", b"c": b"NEW-C"}
    assert report.losses.unconfirmed_keys == (b"a", b"b", b"c")


@pytest.mark.slow
def test_an_older_snapshot_does_not_bring_back_a_revoked_lease_or_its_keys(writer: Writer, tmp_path: Path) -> None:
    for lease, key in ((7, b"held"), (8, b"released")):
        grant = rpc_pb2.LeaseGrantRequest(ID=lease, TTL=600)
        writer.write((Kind.LEASE_GRANT, grant.SerializeToString()), put(key, b"value", lease=lease))
    writer.member.close()
    save_offline(writer.data_dir, None, old := tmp_path / "old.db")
    writer = Writer(writer.data_dir)
    writer.write((Kind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=8).SerializeToString()))
    writer.member.close()
    save_offline(writer.data_dir, None, new := tmp_path / "new.db")
    zero_pages(new, b"released")  # with its tombstone, so only the table of leases shows that it is gone
    found, report = salvaged(tmp_path, old, new)
    assert {key: each.lease for key, each in found.keys.items()} == {b"a": 0, b"b": 0, b"c": 0, b"held": 7}
    assert b"held" in report.losses.unconfirmed_keys
    with closing(boot(settings(tmp_path / "new"))) as member:
        assert 8 not in member.applier.machines.lessor


@pytest.mark.slow
def test_an_older_snapshot_without_a_position_does_not_replace_a_newer_one(writer: Writer, tmp_path: Path) -> None:
    own = peer_pb2.MemberRecord(ID=writer.member.member_id, data_id=writer.member.data_id)
    writer.write((Kind.PUBLISH, own.SerializeToString()))
    writer.member.close()
    save_offline(writer.data_dir, None, old := tmp_path / "old.db")
    writer = Writer(writer.data_dir)
    for key in (b"d", b"e", b"f"):
        writer.write(put(key, b"NEW-" + key))
    record = writer.member.backend.tables.current.get(writer.member.backend.read(), b"d")
    writer.member.close()
    save_offline(writer.data_dir, None, new := tmp_path / "new.db")
    zero_pages(old, Meta.CONSISTENT_INDEX)
    for marker in (record, b"NEW-d"):
        flip(new, marker)
    assert values(salvaged(tmp_path, old, new)[0])[b"f"] == b"NEW-f"


@pytest.mark.slow
def test_a_store_that_has_diverged_is_not_called_whole(writer: Writer, tmp_path: Path) -> None:
    writer.crash(data_dir := tmp_path / "data")
    write_marker(data_dir, Corrupt("its hash differs", Cause.DIVERGED))
    assert "had diverged" in salvaged(tmp_path, data_dir)[1].losses.problems[0]


@pytest.mark.slow
def test_a_snapshot_with_a_corrupt_meta_page_is_not_called_whole(writer: Writer, tmp_path: Path) -> None:
    writer.member.close()
    save_offline(writer.data_dir, None, path := tmp_path / "old.db")
    path.write_bytes(bytes(512) + path.read_bytes()[512:])
    assert "its last writes may be lost" in salvaged(tmp_path, path)[1].losses.problems[-1]


@pytest.mark.slow
def test_a_write_that_depends_on_a_lost_value_is_not_guessed(writer: Writer, tmp_path: Path) -> None:
    writer.write(put_if(rpc_pb2.Compare(key=b"a", target="VALUE", value=b"NEW-A"), b"b", b"NEWEST-B"))
    writer.write(put(b"d", b"NEW-D"))
    writer.crash(data_dir := tmp_path / "data")
    flip(store_file(data_dir), b"NEW-A")
    found, report = salvaged(tmp_path, data_dir)
    assert (values(found), report.losses.keys) == ({b"c": b"NEW-C", b"d": b"NEW-D"}, [b"a", b"b"])


async def test_a_corrupt_entry_before_the_checkpoint_costs_nothing(writer: Writer, tmp_path: Path) -> None:
    writer.write(put(b"d", b"NEW-D"))
    right = writer.crash(data_dir := tmp_path / "data")
    flip(wal_file(data_dir), b"OLD-B")
    assert await started(data_dir) == (right, 0)


@pytest.mark.slow
async def test_a_crash_while_the_wal_is_replaced_costs_nothing(
    writer: Writer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer.write(put(b"d", b"NEW-D"))
    right = writer.crash(data_dir := tmp_path / "data")
    flip(wal_file(data_dir), b"OLD-B")
    with monkeypatch.context() as patched:
        patched.setattr(rebuild.Wal, "create", lambda *_, **__: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            await started(data_dir)
    assert await started(data_dir) == (right, 0)


@pytest.mark.slow
@pytest.mark.parametrize("is_last", [False, True])
async def test_the_keys_of_a_corrupt_entry_are_named(writer: Writer, tmp_path: Path, is_last: bool) -> None:
    writer.write(put(b"a", b"NEWEST-A"))
    if not is_last:
        writer.write(put(b"d", b"NEW-D"), put_if(rpc_pb2.Compare(key=b"a", target="MOD", mod_revision=7), b"b", b"X"))
    right = writer.crash(data_dir := tmp_path / "data")
    flip(wal_file(data_dir), b"NEWEST-A")
    with pytest.raises(StartError, match="1 log entries"):
        await started(data_dir)
    found, report = salvaged(tmp_path, data_dir)
    assert (report.losses.entries, report.losses.keys) == (1, [b"a"] if is_last else [b"a", b"b"])
    assert values(found) == {key: value for key, value in values(right).items() if key not in report.losses.keys}


@pytest.mark.slow
async def test_a_missing_wal_is_never_taken_for_an_empty_one(writer: Writer, tmp_path: Path) -> None:
    right = writer.crash(data_dir := tmp_path / "data")
    wal_file(data_dir).unlink()
    with pytest.raises(StartError, match="the end of the WAL is lost"):
        await started(data_dir)
    found, report = salvaged(tmp_path, data_dir)
    assert (found.keys, len(report.losses.problems)) == (right.keys, 1)


@pytest.mark.parametrize("name", ["checkpoint", "data.mdb"])
async def test_either_copy_of_the_meta_pages_is_enough(writer: Writer, tmp_path: Path, name: str) -> None:
    writer.write(put(b"d", b"NEW-D"))
    right = writer.crash(data_dir := tmp_path / "data")
    with store_file(data_dir).with_name(name).open("r+b") as file:
        file.write(bytes(8192))
    assert await started(data_dir) == (right, 0)


@pytest.mark.slow
def test_a_key_outlives_its_lost_lease(writer: Writer, tmp_path: Path) -> None:
    writer.write((Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=5, TTL=0x7E57ED).SerializeToString()))
    writer.write(put(b"d", b"NEW-D", lease=5))
    writer.checkpoint()
    right = writer.crash(data_dir := tmp_path / "data")
    flip(store_file(data_dir), b"\x7e\x57\xed")
    found, report = salvaged(tmp_path, data_dir)
    assert found.keys == right.keys
    assert any("lease 5" in each for each in report.losses.problems)
    with closing(boot(settings(tmp_path / "new"))) as member:
        assert member.machines.lessor.keys(member.backend.read(), 5) == [b"d"]


@pytest.mark.slow
def test_a_lost_member_record_costs_no_key(writer: Writer, tmp_path: Path) -> None:
    writer.write(put_if(rpc_pb2.Compare(key=b"a", target="MOD", mod_revision=4), b"a", b"NEWEST-A"))
    right = writer.crash(data_dir := tmp_path / "data")
    flip(store_file(data_dir), b"localhost:2380")
    found, report = salvaged(tmp_path, data_dir)
    assert (found.keys, report.losses.problems) == (right.keys, ["the list of members is incomplete"])


@pytest.mark.parametrize(("code", "is_full"), [(errno.ENOSPC, True), (errno.EDQUOT, True), (errno.EIO, False)])
async def test_a_disk_error_during_salvage_keeps_the_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int, is_full: bool
) -> None:
    writer, data_dir = Writer(tmp_path / "live"), tmp_path / "data"
    writer.write(put(b"k", b"the value"))
    writer.checkpoint()
    writer.crash(data_dir)
    flip(store_file(data_dir), b"the value")
    before = files_of(store_file(data_dir).parent)
    monkeypatch.setattr(salvage, "salvage", Mock(side_effect=OSError(code, "disk error")))
    with pytest.raises(StartError, match="salvaging it failed") as raised:
        await Startup(settings(data_dir, "--auto-repair-timeout=0s")).open(crashed=True)
    assert ("second copy of the store" in raised.value.hint) == is_full
    assert files_of(store_file(data_dir).parent) == before


def add_root(writer: Writer, *, enables: bool) -> None:
    writer.write(
        (Kind.USER_ADD, rpc_pb2.AuthUserAddRequest(name="root", hashedPassword="Uk9PVC1IQVNI").SerializeToString()),
        (Kind.USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root").SerializeToString()),
    )
    if enables:
        writer.write((Kind.AUTH_ENABLE, b""))
    assert writer.member.applier.machines.auth.enabled == enables


def is_protected(work: Path, *sources: Path) -> bool:
    """For sources that do not show that authentication was on."""
    problems = salvaged(work, *sources)[1].losses.problems
    with closing(boot(settings(work / "new"))) as member:
        is_enabled = member.applier.machines.auth.enabled
    assert any("so it is enabled now" in each for each in problems) == is_enabled
    return is_enabled


@pytest.mark.slow
@pytest.mark.parametrize("lost", [(Meta.AUTH_ENABLED,), (Meta.AUTH_ENABLED, b"ROOT-HASH")], ids=["setting", "and root"])
def test_a_lost_record_does_not_turn_authentication_off(writer: Writer, tmp_path: Path, lost: tuple[bytes]) -> None:
    add_root(writer, enables=True)
    writer.member.close()
    save_offline(writer.data_dir, None, snapshot := tmp_path / "snapshot.db")
    for marker in lost:
        zero_pages(snapshot, marker)
    assert is_protected(tmp_path, snapshot)


@pytest.mark.slow
def test_a_lost_entry_does_not_turn_authentication_off(writer: Writer, tmp_path: Path) -> None:
    add_root(writer, enables=False)
    writer.checkpoint()
    writer.write(put(b"beside", b"THE-LOST-ENTRY"), (Kind.AUTH_ENABLE, b""))
    writer.write((Kind.CLUSTER_VERSION, PROTOCOL_VERSION.encode()))
    writer.write((Kind.CLUSTER_VERSION, PROTOCOL_VERSION.encode()))
    writer.crash(data_dir := tmp_path / "data")
    flip(wal_file(data_dir), b"THE-LOST-ENTRY")
    assert is_protected(tmp_path, data_dir)


@pytest.mark.slow
@pytest.mark.parametrize(("has_root", "lost"), [(True, b"NEW-A"), (False, Meta.CONSISTENT_INDEX)])
def test_a_cluster_that_was_open_stays_open(writer: Writer, tmp_path: Path, has_root: bool, lost: bytes) -> None:
    if has_root:
        add_root(writer, enables=False)
    writer.member.close()
    save_offline(writer.data_dir, None, snapshot := tmp_path / "snapshot.db")
    zero_pages(snapshot, lost)
    assert not is_protected(tmp_path, snapshot)

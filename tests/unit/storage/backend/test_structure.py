"""One defect at a time in the structure of a data file, and the check that names it."""

import errno
import os
import struct
from unittest.mock import Mock

import lmdb
import pytest

from raftkv.storage.backend.checksums import END, Mismatch
from raftkv.storage.backend.durability.checkpoint_file import write_checkpoint
from raftkv.storage.backend.durability.datadir import check_data_file, install, load_checkpoint
from raftkv.storage.backend.environment import from_lmdb
from raftkv.storage.backend.errors import BackendError, CorruptionError, NewerFormatError
from raftkv.storage.backend.integrity.check import check_file, salvage_table
from raftkv.storage.backend.integrity.leaves import Leaves
from raftkv.storage.backend.integrity.pages import PageWalk
from raftkv.storage.backend.integrity.remains import Remains, remains_of_directory, remains_of_file
from raftkv.storage.backend.lmdb_file import (
    BIG_DATA,
    BRANCH_PAGE,
    DUPLICATES,
    DUPSORT,
    EMPTY,
    FIXED_PAGE,
    LEAF_PAGE,
    NODE,
    OVERFLOW_PAGE,
    SUBTREE,
    TREE,
    MetaPage,
    MetaPages,
    Tree,
    free_pages,
    parse_metas,
)
from raftkv.storage.backend.schema import pack_revision, pack_u64
from raftkv.storage.backend.scrub import Scrub
from raftkv.storage.backend.snapshot.changes import Pages
from raftkv.storage.backend.snapshot.new_store import NewStore
from raftkv.storage.backend.snapshot.saved_store import SavedStore
from raftkv.storage.backend.table import Table
from tests.support.tables import make_old_data_file
from tests.unit.storage.backend.support import fill

PAGE = 512
HEADER = struct.Struct("<QHHHH")
META = MetaPage(PAGE, free_root=2, last_page=4, txn_id=5)
PLAIN = Tree(0, 0, depth=1, entries=1, root=2)
DUPS = PLAIN._replace(flags=DUPSORT)


def numbers(*values):
    return struct.pack(f"<{len(values)}Q", *values)


def page(number, flags, lower, upper, value_bytes=0):
    return HEADER.pack(number, value_bytes, flags, lower, upper).ljust(PAGE, b"\0")


def leaf(value=b"vv", flags=0, size=None, key=b"kk"):
    """Page 2, with one node."""
    node = NODE.pack(size or len(value), flags, len(key)) + key + value
    upper = PAGE - len(node)
    return (HEADER.pack(2, 0, LEAF_PAGE, 18, upper) + struct.pack("<H", upper)).ljust(upper, b"\0") + node


def revisions(value_bytes=12, entries=1, upper=PAGE - 10):
    """A leaf whose key has a tree with one revision."""
    return leaf(TREE.pack(value_bytes, 0, 1, entries, 3), DUPLICATES | SUBTREE) + page(
        3, LEAF_PAGE | FIXED_PAGE, 18, upper, 12
    )


@pytest.fixture
def fd(tmp_path):
    with (tmp_path / "pages").open("w+b") as file:
        yield file.fileno()


TREES = {
    "1 records instead of 2": (PLAIN._replace(entries=2), leaf()),
    "root 2 and depth 0": (PLAIN._replace(depth=0), leaf()),
    "page 1 is outside": (PLAIN._replace(root=1), leaf()),
    "page 5 is outside": (PLAIN._replace(root=5), leaf()),
    "beyond the end": (PLAIN, leaf()[:-1]),
    "page 2 has invalid bounds": (PLAIN, page(2, LEAF_PAGE, 20, 18)),
    "referred to twice": (PLAIN, leaf(numbers(2), BIG_DATA)),
    "too few pages": (PLAIN, leaf(numbers(3), BIG_DATA, PAGE) + page(3, OVERFLOW_PAGE, 1, 0)),
    "cannot be parsed": (DUPS, leaf(flags=DUPLICATES)),
    "flags 0x0 and 2 bytes": (DUPS, leaf()),
    "values with 8 bytes": (DUPS, revisions(value_bytes=8)),
    "1 values instead of 2": (DUPS, revisions(entries=2)),
    "page 3 has invalid bounds": (DUPS, revisions(upper=PAGE)),
}


@pytest.mark.parametrize("found", TREES)
def test_a_corrupt_tree_is_rejected(fd, found):
    tree, pages = TREES[found]
    os.pwrite(fd, pages, 2 * PAGE)
    with pytest.raises(Mismatch, match=found):
        list(PageWalk(fd, META).records(tree))


@pytest.mark.parametrize(
    ("txn_id", "listed", "found"),
    [
        (6, (1, 3), "out of order"),
        (5, (2, 3), "cannot be parsed"),
        (5, (1, 2), "page 2 .* twice"),
        (5, (2, 3, 3), "page 3 .* twice"),
    ],
)
def test_a_corrupt_free_list_is_rejected(fd, txn_id, listed, found):
    os.pwrite(fd, leaf(numbers(*listed), key=numbers(txn_id)), 2 * PAGE)
    with pytest.raises(Mismatch, match=found):
        PageWalk(fd, META).check_free_list(PLAIN)


def test_a_page_beyond_the_last_is_not_free(fd, tmp_path):
    os.pwrite(fd, leaf(numbers(1, 5), key=numbers(1)), 2 * PAGE)
    with pytest.raises(CorruptionError, match="free page list"):
        list(free_pages(fd, META, tmp_path))


@pytest.fixture
def backend(stores, tmp_path):
    """Has the keys a, b and c, and the events 2, 3 and 4."""
    backend = stores.open(tmp_path)
    fill(backend, dict.fromkeys([b"a", b"b", b"c"], b"value"))
    events, txn = backend.tables.events, backend.begin_write()
    for main in (2, 3, 4):
        events.add(txn.cursor(events.db), pack_revision(main, 0), b"event", pack_revision(main - 1, 0))
    backend.commit()
    return backend


@pytest.fixture
def closed(stores, backend, tmp_path):
    size_bytes = backend.size_bytes
    stores.close(backend)
    os.truncate(tmp_path / "data.mdb", size_bytes)
    return tmp_path / "data.mdb"


def edit(path, change):
    with lmdb.open(str(path), subdir=False, lock=False, max_dbs=4) as env, env.begin(write=True) as txn:
        change(txn, lambda name: env.open_db(name, txn))


@pytest.mark.parametrize(
    ("change", "found"),
    [
        (lambda txn, _db: txn.put(b"stray", b"value"), "list of tables"),
        (lambda txn, db: txn.drop(db(b"leases")), "leases: it is missing"),
        (lambda txn, db: (txn.drop(db(b"history")), db(b"history")), "history: it has the flags 0x0"),
        (lambda txn, db: txn.drop(db(b"meta"), delete=False), "no schema version"),
    ],
)
def test_a_file_with_the_wrong_tables_is_rejected(closed, change, found):
    edit(closed, change)
    with pytest.raises(CorruptionError, match=found):
        check_file(closed)


def test_a_missing_table_is_not_taken_for_an_empty_one(closed):
    edit(closed, lambda txn, db: txn.drop(db(b"auth_users")))
    with pytest.raises(CorruptionError, match="auth_users is missing"):
        SavedStore(closed)


def test_a_newer_format_is_not_salvaged(closed):
    edit(closed, lambda txn, db: txn.delete(b"digests", db=db(b"meta")))
    edit(closed, lambda txn, db: txn.put(b"schema_version", pack_u64(50), db=db(b"meta")))
    with pytest.raises(NewerFormatError):
        Remains(closed, parse_metas(closed.read_bytes()))


def test_a_salvage_does_not_trust_a_history_that_contradicts_its_digest(closed):
    edit(closed, lambda txn, db: txn.put(b"a", pack_revision(2, 0), db=db(b"history")))
    with pytest.raises(Mismatch, match="digest"):
        list(Remains(closed, parse_metas(closed.read_bytes())).history())


def test_a_salvage_skips_bad_sectors_but_no_other_errors(closed, monkeypatch):
    def fail(*_):
        raise OSError(code, os.strerror(code))

    metas, code = parse_metas(closed.read_bytes()), errno.EIO
    monkeypatch.setattr(os, "pread", fail)
    with pytest.raises(Mismatch, match="digest"):
        list(Remains(closed, metas).history())
    code = errno.ENOMEM
    with pytest.raises(OSError, match=os.strerror(code)):
        Remains(closed, metas)


def test_a_truncated_file_is_noticed(closed):
    record = load_checkpoint(closed.parent)
    os.truncate(closed, record.metas.size_bytes - 1)
    with pytest.raises(CorruptionError, match="truncated"):
        check_data_file(closed.parent, record)
    with pytest.raises(Mismatch, match="truncated"):
        list(Remains(closed, record.metas).history())


def test_corrupt_meta_pages_are_restored_from_the_checkpoint(closed):
    record, data = load_checkpoint(closed.parent), bytearray(closed.read_bytes())
    data[data.index(record.metas.newest_raw) + 128] ^= 1  # the root of the main tree
    closed.write_bytes(data)
    check_data_file(closed.parent, record)
    assert closed.read_bytes().startswith(record.metas.raw)


@pytest.mark.parametrize("page_size", [0, 4097, 1 << 17])
def test_a_meta_page_needs_a_possible_page_size(closed, page_size):
    data = bytearray(closed.read_bytes())
    struct.pack_into("<I", data, 40, page_size)
    assert parse_metas(bytes(data)) is None


LOSSES = {
    "scan across it": ("current", b"b", lambda table, txn: list(table.items(txn))),
    "delete before it": ("current", b"b", lambda table, txn: table.delete(txn, b"a")),
    "scan to the end": ("current", END, lambda table, txn: list(table.items(txn))),
    "scan at the end": ("current", END, lambda table, txn: list(table.items(txn, b"d"))),
    "get at the end": ("current", END, lambda table, txn: table.get(txn, b"d")),
    "delete the last": ("current", END, lambda table, txn: table.delete(txn, b"c")),
    "previous event": ("events", pack_revision(3, 0), lambda table, txn: table.previous(txn, pack_revision(3, 0))),
    "middle event": (
        "events",
        pack_revision(3, 0),
        lambda table, txn: list(table.since(txn, pack_revision(2, 0), 0, 4)),
    ),
    "newest event": (
        "events",
        pack_revision(4, 0),
        lambda table, txn: list(table.since(txn, pack_revision(2, 0), 0, 4)),
    ),
}


@pytest.mark.parametrize(("name", "lost", "use"), LOSSES.values(), ids=LOSSES)
def test_a_lost_record_is_noticed(backend, name, lost, use):
    table, txn = getattr(backend.tables, name), backend.begin_write()
    assert txn.delete(lost, db=table.db)
    with pytest.raises(CorruptionError, match="missing"):
        use(table, txn)
    assert backend.corrupted.done()


def test_a_changed_value_is_not_returned(backend):
    table, txn = backend.tables.current, backend.begin_write()
    txn.put(b"a", b"V" + txn.get(b"a", db=table.db)[1:], db=table.db)
    with pytest.raises(CorruptionError, match="table current"):
        table.get(txn, b"a")


def test_an_event_is_never_overwritten(backend):
    events, txn = backend.tables.events, backend.begin_write()
    with pytest.raises(CorruptionError, match="not before the new revision"):
        events.add(txn.cursor(events.db), pack_revision(4, 0), b"other", pack_revision(3, 0))
    assert events.get(txn, pack_revision(4, 0)) == b"event"


def test_a_new_store_keeps_its_records_across_commits(tmp_path):
    store = NewStore(tmp_path / "new", 16 << 20)
    for key in (b"a", b"b"):
        store.append(store.tables.current, [(key, b"value")])
        store.note(1 << 30)
    store.finish()
    store.discard()
    assert check_file(store.path).records
    with SavedStore(store.path) as saved:
        assert dict(saved.tables.current.items(saved.txn)) == {b"a": b"value", b"b": b"value"}


def test_a_new_store_rejects_records_out_of_order(tmp_path):
    store = NewStore(tmp_path / "new", 16 << 20)
    with pytest.raises(BackendError, match="not in key order"):
        store.append(store.tables.current, [(b"b", b""), (b"a", b"")])
    store.discard()
    assert not store.path.exists()


@pytest.mark.parametrize("lost", [0, 1])
def test_one_meta_page_is_enough_for_a_salvage_but_may_be_outdated(closed, lost):
    data = bytearray(closed.read_bytes())
    data[lost * parse_metas(bytes(data)).newest.page_size + 16] ^= 1  # the magic number
    closed.write_bytes(data)
    assert remains_of_file(closed).may_be_outdated


@pytest.mark.parametrize("removed", [(3,), (2, 3)])
def test_a_scrub_continues_after_revisions_that_were_compacted_meanwhile(backend, removed):
    history, txn = backend.tables.history, backend.begin_write()
    for key, main in ((b"a", 2), (b"a", 3), (b"b", 4)):
        history.add(txn.cursor(history.db), key, pack_revision(main, 0))
    scrub = Scrub(backend, ["history"])
    scrub.step(1)
    for main in removed:
        assert history.delete(txn, b"a", pack_revision(main, 0))
    scrub.step(1 << 20)
    assert (scrub.is_done, scrub.records) == (True, 2)


@pytest.mark.parametrize("name", ["events", "history"])
@pytest.mark.parametrize("is_delete", [False, True])
def test_corruption_that_lmdb_finds_during_a_write_is_reported(backend, name, is_delete):
    table, fail = getattr(backend.tables, name), Mock(side_effect=lmdb.CorruptedError("bad page"))
    write, revision = table.delete if is_delete else table.add, pack_revision(5, 0)
    previous = [revision] if name == "events" and not is_delete else []
    with pytest.raises(CorruptionError, match=f"table {name}"):
        write(Mock(put=fail, delete=fail), revision, revision, *previous)
    assert backend.corrupted.done()


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (lmdb.CorruptedError, CorruptionError),
        (lmdb.InvalidError, CorruptionError),
        (lmdb.ReadersFullError, BackendError),
    ],
)
def test_only_errors_about_the_content_count_as_corruption(tmp_path, error, expected):
    failure = error("failed")
    failure.code = -1  # LMDB's own codes are negative
    assert type(from_lmdb(failure, tmp_path)) is expected


def test_a_snapshot_of_a_truncated_store_does_not_just_end_early(backend, monkeypatch):
    reader = backend.begin_snapshot()
    monkeypatch.setattr(os, "pread", lambda *_: b"")
    with pytest.raises(BackendError, match="the data file ends"):
        reader.read(reader.size_bytes - 1, 1)
    reader.close()


def test_no_snapshot_is_taken_from_meta_pages_that_have_reverted(backend, tmp_path, monkeypatch):
    older = load_checkpoint(tmp_path).metas.raw
    monkeypatch.setattr(os, "pread", lambda *_: older)
    with pytest.raises(CorruptionError, match="its meta page has transaction"):
        backend.begin_snapshot()
    assert backend.pin_count == 0


@pytest.mark.parametrize(
    ("change", "found"),
    [
        (lambda record: record._replace(consistent_index=7), "its checkpoint is at entry 7"),
        (lambda record: record._replace(metas=record.metas._replace(raw=bytes(8192))), "not LMDB meta pages"),
    ],
)
def test_a_checkpoint_with_a_valid_checksum_must_still_fit_the_store(stores, closed, change, found):
    write_checkpoint(closed.parent, change(load_checkpoint(closed.parent)))
    with pytest.raises(CorruptionError, match=found):
        stores.open(closed.parent)


@pytest.mark.parametrize("pages", [leaf(size=9), leaf(numbers(3), BIG_DATA)], ids=["in its leaf", "in its own page"])
def test_a_copy_does_not_take_a_part_of_a_value(fd, tmp_path, pages):
    os.pwrite(fd, pages, 2 * PAGE)
    with pytest.raises(CorruptionError):
        list(Pages(fd, PAGE, tmp_path).changes(EMPTY, PLAIN))


def test_a_copy_rejects_a_corrupt_list_of_tables(fd, tmp_path):
    os.pwrite(fd, leaf(flags=SUBTREE), 2 * PAGE)
    with pytest.raises(CorruptionError):
        Pages(fd, PAGE, tmp_path).tables(PLAIN)


def test_a_copy_rejects_a_table_that_it_cannot_reproduce(backend, monkeypatch):
    job = backend.begin_defragment()
    monkeypatch.setattr(Pages, "tables", lambda *_: {b"other": DUPS})
    with pytest.raises(BackendError, match="unknown flags"):
        list(job.steps())


@pytest.mark.sources
@pytest.mark.parametrize("method", ["last_before", "since"])
def test_a_search_that_ends_at_the_wrong_record_is_noticed(backend, monkeypatch, method):
    """As after a corrupt key in a branch page."""
    table = backend.tables.events if method == "since" else backend.tables.current
    with backend.read().cursor(table.db) as cursor:
        (first, _), _, third, *_ = cursor
    monkeypatch.setattr("raftkv.storage.backend.table.Table.last_before", lambda *_: third)
    arguments = (first, 0, 4) if method == "since" else (first,)
    with pytest.raises(CorruptionError, match="missing or misplaced"):
        list(getattr(table, method)(backend.read(), *arguments))


def test_a_table_without_checksums_reports_the_corruption_that_lmdb_finds(tmp_path):
    table = Table("current", Mock(), lambda found: CorruptionError(tmp_path, found, ""))
    fail = Mock(side_effect=lmdb.CorruptedError("bad page"))
    with pytest.raises(CorruptionError, match=r"table current: .*bad page"):
        table.put(Mock(put=fail), b"k", b"v")


def test_a_revision_of_the_wrong_length_is_not_returned(backend):
    history, txn = backend.tables.history, backend.begin_write()
    txn.put(b"a", b"short", db=history.db)
    with pytest.raises(CorruptionError, match="a revision has 5 bytes"):
        history.get(txn, b"a")
    assert backend.corrupted.done()


def test_a_table_whose_description_is_too_short_is_rejected(closed):
    whole, short = (NODE.pack(size, SUBTREE, 6) + b"leases" for size in (TREE.size, TREE.size - 1))
    closed.write_bytes(closed.read_bytes().replace(whole, short))
    with pytest.raises(CorruptionError, match="an entry is not a table"):
        check_file(closed)


def test_a_single_table_is_salvaged_only_if_it_is_intact(closed):
    closed.write_bytes(closed.read_bytes().replace(pack_revision(3, 0) + b"event", pack_revision(3, 0) + b"EVENT"))
    assert salvage_table(closed.parent, "events") == {}
    assert salvage_table(closed.parent, "current") == dict.fromkeys([b"a", b"b", b"c"], b"value")


def test_no_single_table_is_salvaged_without_a_checkpoint(closed):
    (closed.parent / "checkpoint").unlink()
    assert salvage_table(closed.parent, "current") == {}


@pytest.mark.parametrize("name", ["meta", "members"])
def test_a_single_table_without_checksums_is_salvaged_as_it_is(tmp_path, name):
    source = make_old_data_file(tmp_path, 2)
    edit(source, lambda txn, db: txn.put(b"key", b"the whole value", db=db(name.encode())))
    install(tmp_path / "store", source)
    assert salvage_table(tmp_path / "store", name)[b"key"] == b"the whole value"


def test_a_checkpoint_without_its_data_file_leaves_nothing_to_salvage(closed):
    assert [each.path for each in remains_of_directory(closed.parent)] == [closed]
    closed.unlink()
    assert remains_of_directory(closed.parent) == []


def test_records_are_salvaged_without_a_header(closed):
    closed.write_bytes(closed.read_bytes().replace(b"schema_version", bytes(14)).replace(b"digests", bytes(7)))
    remains = remains_of_file(closed)
    assert dict(remains.records("current")) == dict.fromkeys([b"a", b"b", b"c"], b"value")
    assert remains.deficit("current") == 0, "without a digest, the number of entries shows that it is whole"


@pytest.mark.parametrize(
    ("pages", "found"),
    [(leaf(numbers(99), BIG_DATA), []), (leaf()[:16] + b"\xff\xff" + leaf()[18:], [(b"kk", b"vv")])],
    ids=["value beyond the file", "node beyond the page"],
)
def test_a_salvage_follows_no_pointer_that_is_out_of_bounds(fd, pages, found):
    os.pwrite(fd, pages, 2 * PAGE)
    assert list(Leaves(fd, MetaPages(b"", META)).candidates(2)) == found


def test_a_search_in_a_cycle_of_pages_ends(closed):
    metas = parse_metas(closed.read_bytes())
    root, page_size = metas.main_tree.root, metas.newest.page_size
    cycle = HEADER.pack(root, 0, BRANCH_PAGE, 18, 18) + struct.pack("<H", 18) + NODE.pack(root, 0, 0)
    with closed.open("r+b") as file:
        os.pwrite(file.fileno(), cycle, root * page_size)
        with pytest.raises(LookupError, match="meta"):
            Leaves(file.fileno(), metas).find(metas.main_tree, b"meta")


def search(fd, pages):
    os.pwrite(fd, pages, 2 * PAGE)
    return Leaves(fd, MetaPages(b"", META)).find(Tree(0, 0, 0, 0, root=2), b"kk")


def root_of(children, flags=BRANCH_PAGE):
    end = HEADER.size + 2 * len(children)
    offsets = b"".join(struct.pack("<H", end + at * NODE.size) for at in range(len(children)))
    nodes = b"".join(NODE.pack(each, 0, 0) for each in children)
    return (HEADER.pack(2, 0, flags, end, end) + offsets + nodes).ljust(PAGE, b"\0")


@pytest.mark.parametrize("flags", [BRANCH_PAGE, BRANCH_PAGE | 0x10], ids=["committed", "dirty"])
def test_a_search_follows_a_branch(fd, flags):
    assert search(fd, root_of([3], flags) + leaf()) == b"vv"


def test_a_search_guesses_no_node(fd):
    """Earlier formats have no checksum that would reject a wrong guess."""
    with pytest.raises(KeyError):
        search(fd, leaf()[:16] + b"\xff\xff" + leaf()[18:])


def test_a_search_takes_no_page_number_for_a_value(fd):
    with pytest.raises(KeyError):
        search(fd, leaf(numbers(3), BIG_DATA))


def test_a_search_gives_up_in_a_large_tree(fd, monkeypatch):
    pages = root_of(range(3, 8)) + bytes(2 * PAGE) + leaf() + bytes(2 * PAGE)
    assert search(fd, pages) == b"vv"
    monkeypatch.setattr("raftkv.storage.backend.integrity.leaves._MAX_SEARCHED_LEAVES", 2)
    with pytest.raises(KeyError):
        search(fd, pages)

"""Corrupt bytes anywhere in a data file: no read returns a wrong result, and both kinds of check notice them."""

import errno
import os
import random
import resource
import shutil
import signal
from collections import Counter, defaultdict
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import lmdb.verify
import pytest

from raftkv.state.mvcc.query import RangeQuery
from raftkv.state.mvcc.store import Store
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.corruption import corruption_in
from raftkv.storage.backend.errors import CorruptionError
from raftkv.storage.backend.integrity.check import check_directory
from raftkv.storage.backend.lmdb_file import (
    BRANCH_PAGE,
    FIXED_PAGE,
    LEAF_PAGE,
    NODE,
    OVERFLOW_PAGE,
    PAGE_HEADER,
    _free_lists,
    free_pages,
    read_metas,
)
from raftkv.storage.backend.schema import SCHEMA_VERSION, pack_revision, pack_u64
from raftkv.storage.backend.scrub import PageScrub, Scrub
from raftkv.storage.backend.snapshot.received import received_name
from tests.support.store_writes import delete_range, new_writer
from tests.unit.storage.backend.support import in_child

PAGE = 4096
DIRTY_PAGE = 0x10
KEYS = [b"/k/%03d" % n for n in range(240)] + [b"/long/" + b"x" * 1000 + bytes([n]) for n in range(4)]
SMALL_TABLES = ("leases", "lease_keys", "auth_users", "times")
NOTICED, WRONG, UNSCRUBBED = 10, 11, 12


def open_store(directory):
    backend = Backend.open(directory, map_size_bytes=64 << 20, reserve_step_bytes=1 << 20)
    store = Store(backend.tables, block_entries=16)
    store.load(backend.read())
    backend.before_commit = store.flush
    return backend, store


def write_some(backend, store, rng, requests):
    backend.reserve(8 << 20)
    txn = backend.begin_write()
    writer = new_writer(store, txn)
    for _ in range(requests):
        key = KEYS[0] if rng.random() < 0.3 else rng.choice(KEYS[::2] + KEYS[-4:])  # one key has pages of revisions
        writer.begin()
        if rng.random() < 0.2:
            delete_range(writer, key, b"")
        else:
            writer.put(key, rng.randbytes(9000 if rng.random() < 0.005 else rng.randrange(40)))
        writer.end()
        table = getattr(backend.tables, rng.choice(SMALL_TABLES))
        if rng.random() < 0.3:
            table.delete(txn, b"%03d" % rng.randrange(150))
        else:
            table.put(txn, b"%03d" % rng.randrange(150), rng.randbytes(16))
    writer.finish()


def reads(backend, store):
    """Functions that read the store in every way. Each must return the right result or raise."""
    txn, tables, newest = backend.read(), backend.tables, store.current_revision
    for revision in (0, newest - 5, newest // 2):
        yield from (partial(store.range, txn, RangeQuery(key, b"", revision=revision)) for key in KEYS)
        for start in KEYS[::40]:
            for options in ({}, {"count_only": True}, {"limit": 5, "keys_only": True}):
                yield partial(store.range, txn, RangeQuery(start, b"\0", revision=revision, **options))
    for first in range(store.compacted_revision + 1, newest, 300):
        yield lambda first=first: list(
            tables.events.since(txn, pack_revision(first, 0), store.compacted_revision, newest)
        )
    for table in (getattr(tables, name) for name in SMALL_TABLES):
        yield lambda table=table: list(table.items(txn))
        for key in (b"%03d" % n for n in range(0, 150, 3)):
            yield partial(table.get, txn, key)
            yield partial(table.last_before, txn, key)


def scrub(backend):
    running = Scrub(backend)
    while not running.is_done:
        running.step(20_000)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """A closed store, and the results of `reads`."""
    directory = tmp_path_factory.mktemp("original") / "snap"
    backend, store = open_store(directory)
    rng = random.Random(1)
    for _ in range(4):
        write_some(backend, store, rng, 450)
        backend.make_durable()
    store.schedule_compaction(backend.begin_write(), 100)
    store.compaction.remove_batch(backend.begin_write())
    expected = [read() for read in reads(backend, store)]
    backend.commit()
    size_bytes = backend.size_bytes
    backend.close()
    os.truncate(directory / "data.mdb", size_bytes)
    return directory, expected


def flip_bit(data, at, rng):
    # Headers and offsets are few bytes, and have the most interesting effects.
    at += rng.choice((rng.randrange(16), rng.randrange(128), rng.randrange(PAGE), rng.randrange(PAGE)))
    data[at] ^= 1 << rng.randrange(8)


def zero_sector(data, at, rng):
    at += rng.randrange(0, PAGE, 512)
    data[at : at + 512] = bytes(512)


def misdirect_sector(data, at, rng):
    at, source = at + rng.randrange(0, PAGE, 512), rng.randrange(0, len(data), 512)
    data[at : at + 512] = data[source : source + 512]


def misdirect_page(data, at, rng):
    source = rng.randrange(0, len(data), PAGE)
    data[at : at + PAGE] = data[source : source + PAGE]


def read_everything(directory, expected):
    """Runs in a child, which a corrupt page may kill. Exits with the outcome."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    for each in (signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT):
        signal.signal(each, signal.SIG_DFL)
    try:
        backend, store = open_store(directory)
    except CorruptionError:
        os._exit(NOTICED)
    for read, right in zip(reads(backend, store), expected, strict=True):
        try:
            if read() != right:
                os._exit(WRONG)
        except CorruptionError:
            assert backend.corrupted.done()
            break
    has_failed = backend.corrupted.done()
    try:
        scrub(backend)
    except CorruptionError:
        os._exit(NOTICED)
    os._exit(UNSCRUBBED if has_failed else 0)


@pytest.mark.slow
@pytest.mark.parametrize("corrupt", [flip_bit, zero_sector, misdirect_sector, misdirect_page])
def test_corruption_is_noticed_and_never_returned(original, tmp_path, corrupt):
    source, expected = original
    directory, outcomes = tmp_path / "snap", Counter()
    for seed in range(int(os.environ.get("RAFTKV_CORRUPTIONS", "40"))):
        shutil.rmtree(directory, ignore_errors=True)
        shutil.copytree(source, directory)
        data, rng = bytearray((source / "data.mdb").read_bytes()), random.Random(seed)
        corrupt(data, rng.randrange(2 * PAGE, len(data), PAGE), rng)
        (directory / "data.mdb").write_bytes(data)
        try:
            check_directory(directory)
        except CorruptionError:
            is_rejected = True
        else:
            is_rejected = False
        status = in_child(partial(read_everything, directory, expected))
        assert status in {0, NOTICED} or status < 0, f"seed {seed}"
        assert is_rejected == (status != 0), f"seed {seed}: the offline check and the scrub disagree"
        outcomes[status, is_rejected] += 1
    assert outcomes[NOTICED, True], outcomes
    print(outcomes)


def pages_in_use(directory):
    """The numbers of the pages with a header, by its flags."""
    with (directory / "data.mdb").open("rb") as file:
        metas, found = read_metas(file.fileno(), directory), defaultdict(set)
        free = set(free_pages(file.fileno(), metas.newest, directory))
        for number in set(range(2, metas.newest.last_page + 1)) - free:
            own_number, _, flags, _, _ = PAGE_HEADER.unpack(os.pread(file.fileno(), PAGE_HEADER.size, number * PAGE))
            if own_number == number:
                found[flags].add(number)
    return found


def scrub_pages(backend, *, with_checkpoints):
    """Returns the number of steps. Each is as short as possible."""
    running, steps = PageScrub(backend), 0
    while not running.is_done:
        running.step(1)
        steps += 1
        if with_checkpoints:
            record = backend._durability.record
            backend._durability.record = record._replace(metas=record.metas._replace())  # no page moves
    return steps


@pytest.mark.slow
@pytest.mark.sources
@pytest.mark.parametrize("with_checkpoints", [False, True])
@pytest.mark.parametrize("kind", [BRANCH_PAGE, LEAF_PAGE, LEAF_PAGE | FIXED_PAGE, OVERFLOW_PAGE])
def test_a_scrub_finds_a_page_that_is_still_marked_as_dirty(original, tmp_path, kind, with_checkpoints):
    """The kernel wrote the page during its transaction, and the disk lost the write after the commit. All records are
    right, but LMDB would change that page in place, under its readers and the checkpoint."""
    directory = shutil.copytree(original[0], tmp_path / "snap")
    numbers = pages_in_use(directory)[kind]
    assert numbers
    backend, _ = open_store(directory)
    for number in sorted(numbers)[:: 4 if with_checkpoints and kind == LEAF_PAGE else 1]:
        os.pwrite(backend._fd, bytes([kind | DIRTY_PAGE]), number * PAGE + 10)
        with pytest.raises(CorruptionError, match=f"page {number} has the header of page {number} with flags"):
            scrub_pages(backend, with_checkpoints=with_checkpoints)
        os.pwrite(backend._fd, bytes([kind]), number * PAGE + 10)
    assert backend.corrupted.done()
    scrub_pages(backend, with_checkpoints=with_checkpoints)
    backend.close()


@pytest.fixture
def fragmented(tmp_path):
    """Its free list is a tree of several levels, and one entry has more pages than a step verifies."""
    backend, _ = open_store(tmp_path)
    backend.reserve(40 << 20)
    table, pin = backend.tables.leases, backend.pin()
    table.put(backend.begin_write(), b"large", bytes(10 << 20))
    for number in range(600):  # transaction ids of more than one byte
        backend.commit()
        table.put(backend.begin_write(), b"key", b"%d" % number)
    table.delete(backend.begin_write(), b"large")
    backend.make_durable()
    assert backend.checkpoint_pages()[1].free_tree.depth > 1
    yield backend
    pin.close()
    backend.close()


@pytest.mark.slow
@pytest.mark.sources
def test_a_checkpoint_makes_a_scrub_neither_skip_nor_repeat_pages(fragmented):
    assert scrub_pages(fragmented, with_checkpoints=True) == scrub_pages(fragmented, with_checkpoints=False) > 600


def test_a_scrub_finds_a_page_in_use_on_the_free_list(fragmented):
    """LMDB would overwrite it."""
    fd, metas = fragmented.checkpoint_pages()
    count, offset = max(_free_lists(fd, metas.newest, Path()))
    os.pwrite(fd, metas.main_tree.root.to_bytes(8, "little"), offset + 8 * (count - 1))
    with pytest.raises(CorruptionError, match=f"the free list: page {metas.main_tree.root} is referred to twice"):
        scrub(fragmented)


def test_a_scrub_finds_a_wrong_key_in_a_branch_of_the_free_list(fragmented):
    fd, metas = fragmented.checkpoint_pages()
    page = metas.free_tree.root * PAGE
    key_at = page + int.from_bytes(os.pread(fd, 2, page + PAGE_HEADER.size + 2), "little") + NODE.size
    os.pwrite(fd, bytes([os.pread(fd, 1, key_at)[0] + 1]), key_at)
    with pytest.raises(CorruptionError, match=r"the free list: page .* out of order"):
        scrub(fragmented)


def test_a_step_reads_only_some_of_the_large_values_of_a_leaf(tmp_path):
    backend, _ = open_store(tmp_path)
    for number in range(200):
        backend.tables.leases.put(backend.begin_write(), b"%03d" % number, bytes(PAGE))
    backend.make_durable()
    running, costs = PageScrub(backend), []
    while not running.is_done:
        costs.append(running.step(1))
    assert max(costs) < 40 * PAGE < 200 * PAGE < sum(costs)
    backend.close()


@pytest.mark.parametrize(("code", "raised"), [(errno.EIO, CorruptionError), (errno.ENOMEM, OSError)])
def test_only_an_unreadable_page_counts_as_corrupt(fragmented, monkeypatch, code, raised):
    with monkeypatch.context() as patch:
        patch.setattr(os, "pread", Mock(side_effect=OSError(code, os.strerror(code))))
        running = PageScrub(fragmented)
        for _ in range(2):  # a failed walk is not a finished one
            with pytest.raises(raised, match=os.strerror(code)):
                running.step(1)
    assert fragmented.corrupted.done() == (code == errno.EIO)


def test_an_intact_store_passes_every_check(original, tmp_path):
    directory = shutil.copytree(original[0], tmp_path / "snap")
    assert check_directory(directory).version == SCHEMA_VERSION
    assert not lmdb.verify.verify(str(directory))


@pytest.mark.slow
def test_a_scrub_follows_the_writes_between_its_steps(tmp_path):
    backend, store = open_store(tmp_path)
    rng = random.Random(2)
    write_some(backend, store, rng, 1500)
    running, steps = Scrub(backend), 0
    while not running.is_done:
        running.step(15_000)
        write_some(backend, store, rng, 10)
        steps += 1
        if steps % 7 == 0:
            store.schedule_compaction(backend.begin_write(), max(store.compacted_revision, 0) + 60)
            store.compaction.remove_batch(backend.begin_write())
            backend.commit()
        if steps % 3 == 0:
            backend.make_durable()
    backend.close()
    assert steps > 50
    assert check_directory(tmp_path).records


@pytest.mark.parametrize("name", ["current", "auth_users"])
def test_a_page_that_has_reverted_is_found_by_the_digest(tmp_path, name):
    """A lost write: every record in the page has a valid checksum and link."""
    backend, _ = open_store(tmp_path)
    for value in (b"old value", b"new value"):
        getattr(backend.tables, name).put(backend.begin_write(), b"key", value)
        backend.commit()
    backend.close()
    with (tmp_path / "data.mdb").open("r+b") as file:
        data = file.read(1 << 20)
        old, new = (data.index(value) // PAGE * PAGE for value in (b"old value", b"new value"))
        file.seek(new + 8)  # after the page number
        file.write(data[old + 8 : old + PAGE])
    with pytest.raises(CorruptionError, match=f"table {name}: .* digest"):
        check_directory(tmp_path)
    backend, _ = open_store(tmp_path)
    with pytest.raises(CorruptionError, match=f"table {name}: .* digest"):
        scrub(backend)
    backend.close()


def overwrite_all(path, old, new):
    with path.open("r+b") as file:
        data = file.read(1 << 20)
        assert old in data
        file.seek(0)
        file.write(data.replace(old, new))


@pytest.mark.parametrize(
    "write",
    [
        lambda table, txn: table.put(txn, b"key-4", b"new"),
        lambda table, txn: table.put(txn, b"key-3+", b"new"),
        lambda table, txn: table.delete(txn, b"key-3"),
    ],
    ids=["overwrite", "insert before it", "delete before it"],
)
def test_a_write_does_not_replace_a_record_whose_key_has_turned_into_its_own(tmp_path, write):
    """LMDB tries a page's first key before the others. Two records of one key would both be valid."""
    backend, _ = open_store(tmp_path)
    table = backend.tables.current
    for n in range(9):
        table.put(backend.begin_write(), b"key-%d" % n, b"old")
    backend.commit()
    overwrite_all(tmp_path / "data.mdb", b"key-0", b"key-4")
    assert table.get(backend.read(), b"key-4") == b"old"
    with pytest.raises(CorruptionError, match="missing or misplaced"):
        write(table, backend.begin_write())
    backend.close()


def test_compaction_does_not_remove_an_event_that_watchers_still_need(tmp_path):
    """`history` has no checksums, and a watch from the compact revision cannot tell that its first event is gone."""
    backend, store = open_store(tmp_path)
    writer = new_writer(store, backend.begin_write())
    for keys in ([b"second"], [b"first", b"second"]):
        writer.begin()
        for key in keys:
            writer.put(key, b"value")
        writer.end()
    writer.finish()
    backend.commit()
    history, txn = backend.tables.history, backend.begin_write()
    assert txn.delete(b"second", pack_revision(2, 0), history.db)
    txn.put(b"second", pack_revision(3, 0), db=history.db)  # one bit differs
    store.schedule_compaction(backend.begin_write(), 3)
    store.compaction.remove_batch(backend.begin_write())
    assert backend.tables.events.get(backend.read(), pack_revision(3, 0)) is not None
    backend.close()


VERSION = b"schema_version" + pack_u64(SCHEMA_VERSION)


@pytest.mark.parametrize(
    ("old", "new"),
    [(VERSION, VERSION[:-1] + b"\x07"), (VERSION, b"r" + VERSION[1:]), (b"digests", b"digesus")],
    ids=["version", "its key", "key of the digests"],
)
def test_a_scrub_verifies_the_header(tmp_path, old, new):
    backend, _ = open_store(tmp_path)
    overwrite_all(tmp_path / "data.mdb", old, new)
    with pytest.raises(CorruptionError, match="schema version or its digests"):
        scrub(backend)
    assert backend.corrupted.done()
    backend.close()


def test_a_corrupt_header_is_not_taken_for_a_newer_format(tmp_path):
    """That would stop the member instead of repairing it."""
    open_store(tmp_path)[0].close()
    overwrite_all(tmp_path / "data.mdb", VERSION, b"schema_version" + b"any data")
    overwrite_all(tmp_path / "data.mdb", b"digests", b"digesus")
    with pytest.raises(CorruptionError) as raised:
        check_directory(tmp_path)
    assert corruption_in(raised.value)


def test_a_received_snapshot_is_verified_before_a_start_can_install_it(original, tmp_path):
    open_store(tmp_path)[0].close()
    received = shutil.copy(original[0] / "data.mdb", tmp_path / received_name(7, 2))
    assert check_directory(tmp_path)
    overwrite_all(received, KEYS[0], b"/k/00/")
    with pytest.raises(CorruptionError, match=received.name):
        check_directory(tmp_path)


def test_meta_pages_that_revert_while_the_store_is_open_are_noticed(tmp_path):
    """They lead to an earlier commit, in which every checksum and digest is valid."""
    backend, _ = open_store(tmp_path)
    with (tmp_path / "data.mdb").open("r+b", buffering=0) as file:
        saved = []
        for value in (b"1", b"2", b"3"):
            backend.tables.current.put(backend.begin_write(), b"key", value)
            backend.commit()
            saved.append((backend.pin(), os.pread(file.fileno(), 2 * PAGE, 0)))
        file.write(saved[0][1])
    for begin in (backend.read, backend.begin_write, backend.pin):
        with pytest.raises(CorruptionError, match="the last commit cannot be read"):
            begin()
    backend.close()

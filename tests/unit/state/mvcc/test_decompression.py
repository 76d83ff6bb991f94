"""Lists, hashes and errors are the same whether the decompression thread is early, late or missing."""

import random
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest

from raftkv.pb import rpc_pb2
from raftkv.state.mvcc import decompression, hashkv, pages, scan
from raftkv.state.mvcc.codec import KeyState
from raftkv.state.mvcc.compression import COMPRESSED, compress_tail, decompress_tail
from raftkv.state.mvcc.decompression import MAX_JOBS, Decompression, Worker, join
from raftkv.state.mvcc.query import RangeQuery
from raftkv.state.mvcc.range_cache import RangeCache
from raftkv.storage.backend.errors import SchemaError
from tests.support.decompression import Late, Prompt, install
from tests.unit.state.mvcc.support import Model, Write, response

TAIL = b"pod " * 1000
FRAME = compress_tail(TAIL)


@pytest.fixture(params=[Prompt, Late, ThreadPoolExecutor, None])
def thread(request, monkeypatch):
    if request.param is None:
        monkeypatch.setattr(decompression.WORKER, "is_available", False)
        yield
    else:
        with request.param(1) as executor:
            install(monkeypatch, executor)
            yield


def one_event(frame=FRAME, tail_bytes=4000):
    job = Decompression()
    job.add(b"head", frame, tail_bytes)
    return job


def write(disk, model, rng):
    key, main = b"k%02d" % rng.randrange(30), model.revision + 1
    old, state = model.at(model.revision).get(key), None
    if old and rng.random() < 0.3:
        model.revision = disk.delete(key)
    else:
        value = rng.choice((b"", b"small", rng.randbytes(2000), rng.randbytes(8) * 500, TAIL))
        state = KeyState(key, old.create if old else main, main, old.version + 1 if old else 1, value, rng.randrange(2))
        model.revision = disk.put(key, value, state.lease)
    model.writes.append(Write(main, 0, key, state))


@pytest.mark.usefixtures("thread")
def test_lists_and_hashes_equal_the_model_despite_writes_between_steps(disk, monkeypatch):
    for module, name in ((scan, "KEYS_PER_STEP"), (pages, "KEYS_PER_STEP"), (hashkv, "EVENTS_PER_STEP")):
        monkeypatch.setattr(module, name, 4)
    rng, model = random.Random(1), Model()
    disk.store.range_cache = RangeCache(100_000)
    for _ in range(60):
        request = rpc_pb2.RangeRequest(key=b"k", range_end=b"l", limit=rng.choice((0, 0, 3, 4, 9)))
        query, revision = RangeQuery.from_request(request), model.revision
        stream, streamed = disk.store.pages(query), b""
        with disk.read() as txn:
            listing = disk.store.scan(txn, query)
            for _ in listing.steps():
                write(disk, model, rng)
        while not stream.done:
            with disk.read() as txn:
                chunk = stream.next(txn)
            chunk.start()
            write(disk, model, rng)
            streamed += b"".join(map(join, chunk.finish_parts()))
        expected = model.range(request, revision)
        assert response(listing.result()) == expected
        assert rpc_pb2.RangeResponse.FromString(streamed).kvs == expected.kvs
        if rng.random() < 0.3:
            disk.compact(revision, finish=rng.random() < 0.5)
            model.compacted = revision
        assert disk.hash(revision + 1)[0] == model.hash(revision + 1)
    assert disk.store.range_cache.held_bytes
    assert any(stored[0] == COMPRESSED for _, stored in disk.events())


@pytest.mark.usefixtures("thread")
@pytest.mark.parametrize(
    ("frame", "tail_bytes"),
    [
        (FRAME[:-1], len(TAIL)),
        (b"", len(TAIL)),
        (b"garbage", len(TAIL)),
        (FRAME, len(TAIL) - 1),
        (FRAME, len(TAIL) + 1),
    ],
    ids=["truncated", "empty", "garbage", "too long", "too short"],
)
def test_a_corrupt_frame_fails_only_its_own_job(frame, tail_bytes):
    corrupt, intact = one_event(frame, tail_bytes), one_event()
    corrupt.start()
    intact.start()
    with pytest.raises(SchemaError):
        corrupt.finish()
    assert join(intact.finish()) == b"head" + TAIL


@pytest.mark.sources
def test_the_event_loop_uses_the_result_of_the_thread(monkeypatch):
    monkeypatch.setattr(decompression, "decompress_tail", None)
    with Prompt(1) as executor:
        install(monkeypatch, executor)
        job = one_event()
        assert job.start()
        assert join(job.finish()) == b"head" + TAIL


def test_an_impossible_size_is_rejected_before_it_is_allocated():
    with pytest.raises(SchemaError, match="claims"):
        decompress_tail(FRAME, 2**32 - 1)


def test_the_queue_is_bounded(monkeypatch):
    install(monkeypatch, Late(), max_jobs=MAX_JOBS)
    jobs = [one_event() for _ in range(MAX_JOBS + 1)]
    assert [job.start() for job in jobs] == [True] * MAX_JOBS + [False]
    assert {join(job.finish()) for job in jobs} == {b"head" + TAIL}
    assert one_event().start()


def test_a_system_that_allows_no_thread(monkeypatch):
    install(monkeypatch, Mock(**{"submit.side_effect": RuntimeError("can't start new thread")}))
    job = one_event()
    assert not job.start()
    assert join(job.finish()) == b"head" + TAIL


@pytest.mark.parametrize(("cores", "is_available"), [({0}, False), ({0, 1}, True)])
def test_one_core_gets_no_thread(monkeypatch, cores, is_available):
    monkeypatch.setattr("os.sched_getaffinity", lambda _pid: cores)
    assert Worker().is_available is is_available

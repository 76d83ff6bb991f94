"""The trace checkers reject a history with a single violation."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from raftkv.pb import kv_pb2, rpc_pb2
from tests.e2e.kubernetes.cache import DELETE, PUT, Snapshot, WatchCache
from tests.e2e.kubernetes.replay import Read, Record, Replay, Write
from tests.e2e.kubernetes.store import KubeStore


class _History:
    """Three objects, one of them on a lease; an update, a deletion, an expiry; one read of each kind."""

    def __init__(self) -> None:
        self.start = Snapshot(4, {b"a": _kv(b"a", 2), b"b": _kv(b"b", 3), b"e": _kv(b"e", 4, lease=7)})
        update = kv_pb2.KeyValue(key=b"a", create_revision=2, mod_revision=5, version=2, value=b"5")
        self.events = [
            kv_pb2.Event(type=PUT, kv=update, prev_kv=_kv(b"a", 2)),
            kv_pb2.Event(type=PUT, kv=_kv(b"f", 6, lease=7)),
            kv_pb2.Event(type=DELETE, kv=kv_pb2.KeyValue(key=b"b", mod_revision=7), prev_kv=_kv(b"b", 3)),
            kv_pb2.Event(type=DELETE, kv=kv_pb2.KeyValue(key=b"e", mod_revision=8), prev_kv=_kv(b"e", 4, lease=7)),
            kv_pb2.Event(type=DELETE, kv=kv_pb2.KeyValue(key=b"f", mod_revision=8), prev_kv=_kv(b"f", 6, lease=7)),
        ]
        self.final = Snapshot(8, {b"a": update})
        self.record = Record()
        self.record.leases.add(7)
        self.record.acknowledge(5, Write(b"a", b"5", 0, 2))
        self.record.acknowledge(6, Write(b"f", b"6", 7, 0))
        self.record.acknowledge(7, Write(b"b", None, 0, 3))
        self.record.reads.append(Read("a page", 5, b"a", b"z", [update, _kv(b"b", 3)], 3))
        self.record.reads.append(Read("a count", 7, b"b", b"z", None, 2))
        self.record.reads.append(Read("a get", 7, b"b", b"", [], 0))

    def check(self) -> None:
        Replay(self.start, self.events).check(self.record, self.final)


def _kv(key: bytes, revision: int, lease: int = 0) -> kv_pb2.KeyValue:
    return kv_pb2.KeyValue(
        key=key, create_revision=revision, mod_revision=revision, version=1, value=b"%d" % revision, lease=lease
    )


def test_valid_history_passes() -> None:
    _History().check()


def test_write_without_a_response_may_have_been_applied() -> None:
    history = _History()
    history.record.unknown.append(history.record.writes.pop(5))
    history.record.unknown.append(Write(b"never", b"done", 0, 0))
    history.check()


def _forget(history: _History) -> None:
    del history.record.writes[7]


def _lose(history: _History) -> None:
    del history.events[2]
    history.final.objects[b"b"] = _kv(b"b", 3)


def _move(history: _History) -> None:
    history.record.writes[9] = history.record.writes.pop(7)


def _change(history: _History) -> None:
    history.events[0].kv.value = b"other"


def _overwrite_blindly(history: _History) -> None:
    history.record.writes[5] = Write(b"a", b"5", 0, 1)


def _tear_expiry(history: _History) -> None:
    history.events[4].kv.mod_revision = 9
    history.final = Snapshot(9, history.final.objects)


def _expire_part(history: _History) -> None:
    del history.events[4]
    history.final.objects[b"f"] = _kv(b"f", 6, lease=7)


def _expire_another(history: _History) -> None:
    history.record.leases = {8}


def _read_stale(history: _History) -> None:
    history.record.reads[0] = history.record.reads[0]._replace(kvs=[_kv(b"a", 2)])


def _read_ahead(history: _History) -> None:
    history.record.reads[0] = history.record.reads[0]._replace(revision=4)


def _count_wrong(history: _History) -> None:
    history.record.reads[1] = history.record.reads[1]._replace(total=3)


def _skip_a_key(history: _History) -> None:
    history.record.reads[0] = history.record.reads[0]._replace(kvs=[_kv(b"b", 3)])


def _read_deleted_key(history: _History) -> None:
    history.record.reads[2] = history.record.reads[2]._replace(kvs=[_kv(b"b", 3)], total=1)


def _list_differently(history: _History) -> None:
    history.final.objects.clear()


@pytest.mark.parametrize(
    "mutate",
    [
        _forget,
        _lose,
        _move,
        _change,
        _overwrite_blindly,
        _tear_expiry,
        _expire_part,
        _expire_another,
        _read_stale,
        _read_ahead,
        _count_wrong,
        _skip_a_key,
        _read_deleted_key,
        _list_differently,
    ],
)
def test_violation_is_detected(mutate: Callable[[_History], None]) -> None:
    history = _History()
    mutate(history)
    with pytest.raises(AssertionError):
        history.check()


def _response(revision: int, *events: kv_pb2.Event, watch_id: int = 0) -> rpc_pb2.WatchResponse:
    response = rpc_pb2.WatchResponse(watch_id=watch_id, events=events)
    response.header.revision = revision
    return response


def _put(revision: int, old: kv_pb2.KeyValue | None = None, key: bytes = b"a") -> kv_pb2.Event:
    created, version = (old.create_revision, old.version + 1) if old else (revision, 1)
    kv = kv_pb2.KeyValue(key=key, create_revision=created, mod_revision=revision, version=version)
    return kv_pb2.Event(type=PUT, kv=kv, prev_kv=old)


_OLD = _kv(b"a", 2)
_GOOD = _response(5, _put(5, _OLD))
_DELETED = kv_pb2.Event(type=DELETE, kv=kv_pb2.KeyValue(key=b"a", mod_revision=5), prev_kv=_OLD)


@pytest.mark.parametrize(
    "responses",
    [
        pytest.param([_response(5, _put(5))], id="added twice"),
        pytest.param([_response(5, kv_pb2.Event(type=PUT, kv=_put(5, _OLD).kv))], id="no old value"),
        pytest.param([_response(5, _put(5, _kv(b"a", 3)))], id="another old value"),
        pytest.param([_response(5, _DELETED), _response(6, _put(6, _OLD))], id="deleted, then modified"),
        pytest.param([_response(5, _put(3, _OLD))], id="older than the list"),
        pytest.param([_GOOD, _GOOD], id="twice"),
        pytest.param([_response(5, _put(5, key=b"b")), _response(5, _put(5, _OLD))], id="torn"),
        pytest.param([_response(7, watch_id=-1), _GOOD], id="after the progress that covers it"),
        pytest.param([_response(4, _put(5, _OLD))], id="a header older than its event"),
    ],
)
def test_cache_detects_an_invalid_watch(responses: list[rpc_pb2.WatchResponse]) -> None:
    with KubeStore(["127.0.0.1:1"]) as store:
        cache = WatchCache(store, b"a")
        cache._objects, cache._revision = {b"a": _OLD}, 4
        *before, wrong = responses
        for response in before:
            assert cache._take(response, watch_id=0)
        with pytest.raises(AssertionError):
            cache._take(wrong, watch_id=0)


def test_cache_lists_again_if_the_previous_value_was_compacted() -> None:
    with KubeStore(["127.0.0.1:1"]) as store:
        cache = WatchCache(store, b"a", lambda revision: revision < 5)
        cache._objects, cache._revision = {b"a": _OLD}, 4
        assert not cache._take(_response(5, kv_pb2.Event(type=PUT, kv=_put(5, _OLD).kv)), watch_id=0)


def test_two_writes_at_one_revision_are_detected() -> None:
    record = Record()
    record.acknowledge(5, Write(b"a", b"1", 0, 0))
    with pytest.raises(AssertionError):
        record.acknowledge(5, Write(b"b", b"1", 0, 0))

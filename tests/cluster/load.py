"""Threads that put keys into one server, and checks that no acknowledged put is lost.

A put without a response may or may not have been applied. If it was, the key must have its value.
"""

import itertools
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Any, Final

import grpc

from raftkv.client import Client, EtcdError, Event, KeyValue
from raftkv.pb import rpc_pb2
from tests.support.endpoints import client_of
from tests.support.grpc_calls import Calls, connect
from tests.support.patience import PATIENCE_S
from tests.support.waiting import wait_until

_LARGEST_VALUE_BYTES: Final = 2048


def value_of(key: bytes) -> bytes:
    """A deterministic value for a key. The size varies between keys."""
    seed = blake2b(key, digest_size=16).digest()
    size_bytes = int.from_bytes(seed[:2], "big") % _LARGEST_VALUE_BYTES + len(seed)
    return (seed * (size_bytes // len(seed) + 1))[:size_bytes]


@dataclass(slots=True)
class History:
    """The outcomes of the clients' puts."""

    acknowledged: dict[bytes, int] = field(default_factory=dict)
    """Key -> the revision in the response."""
    unknown: set[bytes] = field(default_factory=set)
    """Keys whose put got no response."""


class Load:
    """Threads that put unique keys, one at a time, until the server exits or `stop` is called.

    They use grpcio, because raftkv's client would wait for the server to come back.
    """

    def __init__(self, endpoint: str, name: str, history: History, threads: int = 8) -> None:
        """`name` is part of each key, and must be unique among the loads of one history."""
        self._endpoint = endpoint
        self._history = history
        self._stopping = threading.Event()
        self._progress = threading.Condition()
        self._threads = [
            threading.Thread(target=self._put_until_stopped, args=(f"load/{name}/{number}/".encode(),))
            for number in range(threads)
        ]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Stop the threads. After a kill they have already exited."""
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def wait_acknowledged(self, total: int, timeout_s: float = PATIENCE_S) -> None:
        """Wait for `total` acknowledged puts. Raises TimeoutError after `timeout_s` without progress."""
        acknowledged = self._history.acknowledged
        with self._progress:
            while (count := len(acknowledged)) < total:
                if not self._progress.wait_for(lambda count=count: len(acknowledged) > count, timeout_s):
                    raise TimeoutError(f"only {count} of {total} puts were acknowledged")

    def _put_until_stopped(self, prefix: bytes) -> None:
        history = self._history
        with connect(self._endpoint) as channel:
            put = Calls(channel).KV.Put
            for number in itertools.count():
                if self._stopping.is_set():
                    return
                key = prefix + b"%06d" % number
                try:
                    response = put(rpc_pb2.PutRequest(key=key, value=value_of(key)), timeout=PATIENCE_S)
                except grpc.RpcError as error:
                    history.unknown.add(key)
                    if _is_gone(error):
                        return
                    continue
                with self._progress:
                    history.acknowledged[key] = response.header.revision
                    self._progress.notify_all()


def _is_gone(error: Any) -> bool:
    """Whether the server has exited, as opposed to a timeout on either side."""
    code, text = error.code(), error.details() or ""
    return code is not grpc.StatusCode.DEADLINE_EXCEEDED and not text.startswith("etcdserver:")


def check_nothing_lost(endpoint: str, history: History) -> None:
    """Check that the store has every acknowledged put unchanged, and no unexpected key (PUT-06, KV-10)."""
    with client_of([endpoint], PATIENCE_S) as client:
        found = client.range(prefix="load/")
    stored = {kv.key: kv for kv in found}
    lost = sorted(key for key in history.acknowledged if key not in stored)
    assert not lost, f"{len(lost)} acknowledged puts are lost: {lost[:5]}"
    owners: dict[int, bytes] = {}
    for key, revision in history.acknowledged.items():
        assert owners.setdefault(revision, key) == key, f"{key!r} and {owners[revision]!r} both got {revision}"
    for key, kv in stored.items():
        _check_kv(kv, history)
        assert kv.mod_revision <= found.revision, f"{key!r} is newer than the store"


def check_watch_replays_history(endpoint: str, history: History) -> None:
    """Check that a watch from the first revision delivers each put once, in revision order (W-54)."""
    seen: set[bytes] = set()
    last_revision = 0
    for event in _events_from_the_start(endpoint):
        key = event.kv.key
        assert event.kv.mod_revision > last_revision, f"{key!r} is out of order"
        assert key not in seen, f"{key!r} was delivered twice"
        _check_kv(event.kv, history)
        last_revision = event.kv.mod_revision
        seen.add(key)
    missing = sorted(history.acknowledged.keys() - seen)
    assert not missing, f"the watch missed {len(missing)} acknowledged puts: {missing[:5]}"


def _check_kv(kv: KeyValue, history: History) -> None:
    assert kv.key in history.acknowledged or kv.key in history.unknown, f"{kv.key!r} was never put"
    assert kv.value == value_of(kv.key), f"{kv.key!r} has the wrong value"
    assert (kv.version, kv.create_revision) == (1, kv.mod_revision), f"{kv.key!r} was put more than once"
    acknowledged = history.acknowledged.get(kv.key, kv.mod_revision)
    assert kv.mod_revision == acknowledged, f"{kv.key!r} has revision {kv.mod_revision}, not {acknowledged}"


def _put_marker(client: Client) -> int:
    """The marker's revision, or 0 if the put failed, as it may during an election."""
    try:
        return client.put("load-ends", "").revision
    except EtcdError:
        return 0


def _events_from_the_start(endpoint: str) -> Iterator[Event]:
    """All events under load/, up to a marker that is written now."""
    with client_of([endpoint], PATIENCE_S) as client:
        marker = wait_until("the marker is written", lambda: _put_marker(client))
        with client.watch(prefix="load", revision=2) as events:
            for event in events:
                if event.revision >= marker:
                    return
                if event.key != b"load-ends":
                    yield event

"""Background workloads that use all members while a test injects faults, and checks of their results.

ClusterLoad writes unique keys and records which writes were acknowledged. FreshReads writes and reads one register and
detects stale reads.
"""

from __future__ import annotations

import itertools
import threading
from collections.abc import Sequence
from typing import Final

from raftkv.client import Client, EtcdError, Key, KeyValue, Op, OutcomeUnknown
from tests.cluster.load import History, check_nothing_lost, check_watch_replays_history, value_of
from tests.support.cluster import Cluster, Member
from tests.support.endpoints import client_of
from tests.support.waiting import WAIT_TIMEOUT_S, WaitTimeoutError

_CALL_TIMEOUT_S: Final = 3.0
"""Shorter than the server's request timeout, so that a client of a paused member fails over."""
_PAUSE_S: Final = 0.01
"""The delay between two calls of one thread. It bounds the history that the final checks must read."""
_REGISTER: Final = b"register"


class ClusterLoad:
    """Threads that put unique keys through all members and fail over after an error.

    Even threads put each key once, so after an error its outcome is unknown. Odd threads retry a create-only
    transaction until they know the outcome, so the key is written exactly once.
    """

    def __init__(self, members: Sequence[Member], name: str, threads: int = 4, history: History | None = None) -> None:
        """`name` is part of each key, and must be unique among the loads of one history."""
        self.history = history if history is not None else History()
        self._endpoints = [member.endpoint for member in members]
        self._stopping = threading.Event()
        self._progress = threading.Condition()
        self._threads = [
            threading.Thread(
                target=self._write_until_stopped,
                args=(number, f"load/{name}/{number}/".encode(), number % 2 == 1),
            )
            for number in range(threads)
        ]

    def __enter__(self) -> ClusterLoad:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_exception: object) -> None:
        self.stop()

    def stop(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def wait_more(self, count: int, timeout_s: float = WAIT_TIMEOUT_S) -> None:
        """Wait until `count` more writes are acknowledged. Raises WaitTimeoutError."""
        acknowledged = self.history.acknowledged
        with self._progress:
            total = len(acknowledged) + count
            if not self._progress.wait_for(lambda: len(acknowledged) >= total, timeout_s):
                done = len(acknowledged) - total + count
                raise WaitTimeoutError(f"only {done} of {count} writes were acknowledged in {timeout_s:g} s")

    def _write_until_stopped(self, round_number: int, prefix: bytes, retries: bool) -> None:
        first = round_number % len(self._endpoints)
        with client_of([*self._endpoints[first:], *self._endpoints[:first]], _CALL_TIMEOUT_S) as client:
            for number in itertools.count():
                key = prefix + b"%06d" % number
                while not self._stopping.is_set():
                    try:
                        self._record(key, _create(client, key) if retries else client.put(key, value_of(key)).revision)
                        break
                    except OutcomeUnknown:
                        self.history.unknown.add(key)
                        if not retries:
                            break
                    except EtcdError:
                        pass  # rejected, so it had no effect
                    self._stopping.wait(_PAUSE_S)
                if self._stopping.wait(_PAUSE_S):
                    return

    def _record(self, key: bytes, revision: int) -> None:
        with self._progress:
            self.history.acknowledged[key] = revision
            self.history.unknown.discard(key)
            self._progress.notify_all()


def _create(client: Client, key: bytes) -> int:
    """The key's create revision, whether this attempt or an earlier one created it. Raises EtcdError."""
    response = client.txn().when(Key(key).missing()).then(Op.put(key, value_of(key))).otherwise(Op.get(key)).commit()
    there = response.results[0]
    return there.create_revision if isinstance(there, KeyValue) else response.revision


def check_all_members_have(cluster: Cluster, history: History, watches: bool = True) -> None:
    """Check that every serving member has every acknowledged write, and that all have the same hash."""
    cluster.leader()
    cluster.wait_same_hash()
    for member in cluster.serving():
        check_nothing_lost(member.endpoint, history)
        if watches:
            check_watch_replays_history(member.endpoint, history)
    cluster.wait_same_hash()


class FreshReads:
    """For each member, one thread overwrites a register and another one reads it linearizably.

    A read must not return a revision older than any that was acknowledged or read before it started (RF-36, RF-57), nor
    a value other than the one written at that revision. A write that timed out may still be applied later, but it then
    has a later revision and violates neither rule.
    """

    def __init__(self, members: Sequence[Member]) -> None:
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._known: dict[int, bytes] = {0: b""}
        """Revision of the register -> its value, from all responses so far. Revision 0: the register does not exist."""
        self._floor = 0
        """The highest known revision, which is the minimum for a read that starts now."""
        self.reads = 0
        self.wrong: list[str] = []
        self._threads = [
            threading.Thread(target=work, args=(member.endpoint,))
            for member in members
            for work in (self._write, self._read)
        ]

    def __enter__(self) -> FreshReads:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_exception: object) -> None:
        self.stop()

    def stop(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            if thread.is_alive():
                thread.join()

    def check(self) -> None:
        """Stop the threads. Raises AssertionError if a read was wrong or none succeeded."""
        self.stop()
        assert self.reads > 0, "no read succeeded, so nothing was checked"
        assert not self.wrong, f"{len(self.wrong)} wrong responses in {self.reads} reads: {self.wrong[:5]}"

    def floor(self) -> int:
        with self._lock:
            return self._floor

    def on_write(self, endpoint: str, revision: int, value: bytes) -> None:
        """A put was acknowledged with this revision."""
        with self._lock:
            self._learn(endpoint, revision, value)

    def on_read(self, endpoint: str, floor: int, revision: int, value: bytes) -> None:
        """Record a read that started when `floor` was the highest known revision."""
        with self._lock:
            self.reads += 1
            if revision < floor:
                self.wrong.append(f"{endpoint} returned revision {revision} when {floor} was known")
            self._learn(endpoint, revision, value)

    def _learn(self, endpoint: str, revision: int, value: bytes) -> None:
        known = self._known.setdefault(revision, value)
        if known != value:
            self.wrong.append(f"{endpoint} returned {value!r} for revision {revision} instead of {known!r}")
        self._floor = max(self._floor, revision)

    def _write(self, endpoint: str) -> None:
        with client_of([endpoint], _CALL_TIMEOUT_S) as client:
            for number in itertools.count(1):
                value = f"{number} through {endpoint}".encode()
                try:
                    revision = client.put(_REGISTER, value).revision
                except EtcdError:
                    pass
                else:
                    self.on_write(endpoint, revision, value)
                if self._stopping.wait(_PAUSE_S):
                    return

    def _read(self, endpoint: str) -> None:
        with client_of([endpoint], _CALL_TIMEOUT_S) as client:
            while not self._stopping.wait(_PAUSE_S):
                floor = self.floor()
                try:
                    kv = client.get(_REGISTER)
                except EtcdError:
                    pass
                else:
                    self.on_read(endpoint, floor, *((kv.mod_revision, kv.value) if kv else (0, b"")))

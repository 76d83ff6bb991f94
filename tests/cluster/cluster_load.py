"""Writers and readers that use all members while a test kills, pauses or changes them, and checks of the result.

ClusterLoad writes unique keys through all members and knows what was acknowledged. FreshReads reads one register
through all members and notices every stale answer. Knows nothing of what is done to the members meanwhile.
"""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Sequence
from typing import Final

from raftkv.client import Client, EtcdError, Key, KeyValue, Op, OutcomeUnknown
from tests.cluster.load import History, check_nothing_lost, check_watch_replays_history, value_of
from tests.support.cluster import Cluster, Member
from tests.support.endpoints import client_of
from tests.support.waiting import WAIT_TIMEOUT_S, WaitTimeoutError

_CALL_TIMEOUT_S: Final = 3.0
"""Shorter than the member's own: a client of a paused member goes on with another one."""
_PAUSE_S: Final = 0.01
"""Between two calls of one thread: many rounds of faults must not make the final checks long."""
_REGISTER: Final = b"register"


class ClusterLoad:
    """Threads that put keys of their own through all members, going on with another member after a failure.

    Even threads put each key once; after an error its outcome is unknown. Odd threads write with a transaction that
    only creates, and retry it on other members until they know: the key is there once, whichever member answered.
    """

    def __init__(self, members: Sequence[Member], name: str, threads: int = 4, history: History | None = None) -> None:
        """name: part of each key; no two loads of one history share it."""
        self.history = history if history is not None else History()
        self.acknowledged_at: list[float] = []
        """Monotonic time of each acknowledgement, ascending."""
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
        """Wait until this many further writes have been acknowledged: the cluster serves. Raises WaitTimeoutError."""
        acknowledged = self.history.acknowledged
        with self._progress:
            total = len(acknowledged) + count
            if not self._progress.wait_for(lambda: len(acknowledged) >= total, timeout_s):
                done = len(acknowledged) - total + count
                raise WaitTimeoutError(f"only {done} of {count} writes were acknowledged in {timeout_s:g} s")

    def longest_gap_s(self, since: float) -> float:
        """The longest time without any acknowledgement, from a moment of time.monotonic() to the last one."""
        times = [since, *(each for each in self.acknowledged_at if each > since)]
        return max((later - earlier for earlier, later in itertools.pairwise(times)), default=0.0)

    def _write_until_stopped(self, turn: int, prefix: bytes, retries: bool) -> None:
        first = turn % len(self._endpoints)
        with client_of([*self._endpoints[first:], *self._endpoints[:first]], _CALL_TIMEOUT_S) as client:
            for number in itertools.count():
                key = prefix + b"%06d" % number
                while not self._stopping.is_set():
                    try:
                        self._note(key, _create(client, key) if retries else client.put(key, value_of(key)).revision)
                        break
                    except OutcomeUnknown:
                        self.history.unknown.add(key)
                        if not retries:
                            break
                    except EtcdError:
                        pass  # it changed nothing
                    self._stopping.wait(_PAUSE_S)
                if self._stopping.wait(_PAUSE_S):
                    return

    def _note(self, key: bytes, revision: int) -> None:
        with self._progress:
            self.history.acknowledged[key] = revision
            self.history.unknown.discard(key)
            self.acknowledged_at.append(time.monotonic())
            self._progress.notify_all()


def _create(client: Client, key: bytes) -> int:
    """The revision at which the key was created, now or by an earlier try. Raises EtcdError."""
    response = client.txn().when(Key(key).missing()).then(Op.put(key, value_of(key))).otherwise(Op.get(key)).commit()
    there = response.results[0]
    return there.create_revision if isinstance(there, KeyValue) else response.revision


def check_all_members_have(cluster: Cluster, history: History, watches: bool = True) -> None:
    """Every acknowledged write is on every serving member exactly as acknowledged, and all have one hash."""
    cluster.leader()
    cluster.wait_same_hash()
    for member in cluster.serving():
        check_nothing_lost(member.endpoint, history)
        if watches:
            check_watch_replays_history(member.endpoint, history)
    cluster.wait_same_hash()


class FreshReads:
    """For each member one thread overwrites a register through it, and another one reads it there, linearizably.

    No read may answer an older revision than one that was acknowledged or read anywhere before it began (RF-36, RF-57),
    nor another value than the one that was written at that revision. A write whose answer never came may still be
    applied later; it then has a later revision, so it breaks neither rule.
    """

    def __init__(self, members: Sequence[Member]) -> None:
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._known: dict[int, bytes] = {0: b""}
        """Revision of the register -> its value, as far as any answer told. Revision 0: the register is not there."""
        self._floor = 0
        """The highest revision known: what a read that begins now must at least answer."""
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
        """End the reads. Raises AssertionError if one was wrong, or if nothing was checked."""
        self.stop()
        assert self.reads > 0, "no read was answered: nothing was checked"
        assert not self.wrong, f"{len(self.wrong)} answers were wrong, {self.reads} reads in all: {self.wrong[:5]}"

    def floor(self) -> int:
        with self._lock:
            return self._floor

    def on_write(self, endpoint: str, revision: int, value: bytes) -> None:
        """A put was acknowledged with this revision."""
        with self._lock:
            self._learn(endpoint, revision, value)

    def on_read(self, endpoint: str, floor: int, revision: int, value: bytes) -> None:
        """A read that began when `floor` was known was answered."""
        with self._lock:
            self.reads += 1
            if revision < floor:
                self.wrong.append(f"{endpoint} answered revision {revision} when {floor} was known")
            self._learn(endpoint, revision, value)

    def _learn(self, endpoint: str, revision: int, value: bytes) -> None:
        known = self._known.setdefault(revision, value)
        if known != value:
            self.wrong.append(f"{endpoint} says that revision {revision} is {value!r}, but it was {known!r}")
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

"""Background workloads that use all members while a test injects faults, and checks of their results.

ClusterLoad writes unique keys and records which writes were acknowledged. `checked_registers` checks that reads and
writes of shared keys are linearizable.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Final

from chaos.checkers import revisions
from chaos.checkers.verdict import Result, Verdict
from chaos.history import Kind, Outcome
from chaos.workloads.base import World
from chaos.workloads.register import Register
from raftkv.client import AsyncClient, Client, EtcdError, Key, KeyValue, Op, OutcomeUnknown
from tests.cluster.load import History, check_nothing_lost, check_watch_replays_history, value_of
from tests.support.cluster import Cluster, Member
from tests.support.endpoints import client_of, tls_files
from tests.support.patience import PATIENCE_S
from tests.support.waiting import WaitTimeoutError

_CALL_EXPIRES_S: Final = 3.0
"""Shorter than the server's request timeout, so that a client of a paused member fails over."""
_PAUSE_S: Final = 0.01
"""The delay between two calls of one thread. It bounds the history that the final checks must read."""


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

    def wait_more(self, count: int, timeout_s: float = PATIENCE_S) -> None:
        """Wait until `count` more writes are acknowledged. Raises WaitTimeoutError."""
        acknowledged = self.history.acknowledged
        with self._progress:
            total = len(acknowledged) + count
            if not self._progress.wait_for(lambda: len(acknowledged) >= total, timeout_s):
                done = len(acknowledged) - total + count
                raise WaitTimeoutError(f"only {done} of {count} writes were acknowledged in {timeout_s:g} s")

    def _write_until_stopped(self, round_number: int, prefix: bytes, retries: bool) -> None:
        first = round_number % len(self._endpoints)
        with client_of([*self._endpoints[first:], *self._endpoints[:first]], _CALL_EXPIRES_S) as client:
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


class _BusyRegister(Register):
    """A test lasts seconds, not minutes, so it needs more calls at a time to meet a stale read."""

    clients_per_member = 8


@contextmanager
def checked_registers(members: Sequence[Member]) -> Iterator[Register]:
    """Run the register workload of `chaos` through each member, and check its history at the end (RF-36, RF-57)."""
    endpoints = [member.endpoint for member in members]
    world = World(
        slots=endpoints,
        members=lambda: endpoints,
        # A long timeout, so that a call to a paused member gets its response after the pause.
        connect=lambda endpoint, _timeout_s: AsyncClient(endpoint, timeout=_CALL_EXPIRES_S, **tls_files(endpoint)),
        seed=0,
        clock=time.monotonic,
        fair_clock=time.monotonic,
        stopping=asyncio.Event(),
        slowdown=0.1,
    )
    workload = _BusyRegister(world)
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(asyncio.run, workload.run())
        try:
            yield workload
        finally:
            world.stopping.set()  # safe from this thread, because the clients only poll it
    running.result()
    ops = workload.ops()
    assert any(op.kind is Kind.READ and op.outcome is Outcome.OK for op in ops), "no read succeeded"
    _assert_passed(revisions.check(workload.name, ops))  # first: the search may never end if it finds no order
    for verdict in workload.verdicts(give_up_at=math.inf):
        _assert_passed(verdict)


def _assert_passed(verdict: Verdict) -> None:
    assert verdict.result is Result.PASSED, "\n".join((f"violated: {verdict.law}", *verdict.evidence))

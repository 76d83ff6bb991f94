"""Reads with a large response: done in steps, within the budget of bytes in flight (docs/reference/limits.md).

Continues a Range or read-only Txn after its first step: reserves a share of the budget, pins a snapshot, runs the
remaining steps, and sends the response in chunks. The caller supplies a function that restarts the scan.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import chain
from typing import TYPE_CHECKING, Protocol

from raftkv.api.errors import Status, reject
from raftkv.api.long_call import called_back
from raftkv.rpc.codes import Code
from raftkv.scheduler import Signal
from raftkv.server.maintenance.list_budget import LARGE_BYTES, MAX_REPLY_BYTES

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext
    from raftkv.api.readers import IdentityCheck
    from raftkv.api.registry_counts import PrefixCount
    from raftkv.rpc.service import Call, Release
    from raftkv.scheduler import Job
    from raftkv.server.maintenance.list_budget import BudgetShare
    from raftkv.steps import Steps
    from raftkv.storage.backend.backend import Backend
    from raftkv.storage.backend.handles import ReadTxn


class Scan(Protocol):
    """A read that runs in steps: a RangeScan, a ReadOnlyTxn or a KeyRead."""

    txn: ReadTxn

    @property
    def is_done(self) -> bool: ...

    @property
    def is_joined(self) -> bool: ...

    @property
    def held_bytes(self) -> int: ...

    @property
    def expected_bytes(self) -> int: ...

    def steps(self) -> Steps[None]: ...

    def chunks(self) -> Iterator[bytes]: ...


class KeyRead:
    """The finished read of a single key, as a Scan."""

    __slots__ = ("_body", "expected_bytes", "held_bytes", "txn")

    is_done = is_joined = True

    def __init__(self, txn: ReadTxn, body: bytes) -> None:
        self.txn = txn
        self._body = body
        self.held_bytes = self.expected_bytes = len(body)

    def steps(self) -> Steps[None]:
        yield from ()

    def chunks(self) -> Iterator[bytes]:
        yield self._body


def first_step(scan: Scan) -> Steps[None]:
    """Run the first step, on the backend's shared transaction. Returns the rest; `scan.is_done` if there are none."""
    steps = scan.steps()
    next(steps, None)
    return steps


def on_snapshot(backend: Backend, scan: Scan, steps: Steps[None]) -> Steps[None]:
    """Run the remaining steps. Must start right after the first, so that the snapshot has the state that it read.

    If the store is replaced meanwhile, it returns before `scan.is_done`, and the caller starts a new scan.
    """
    if not scan.is_done:
        with closing(backend.pin(blocks_swap=False)) as pin, closing(steps):
            scan.txn = pin.txn
            for _ in chain((None,), steps):
                yield
                if pin.is_closed:
                    return


@dataclass(frozen=True, slots=True)
class LongRead:
    """One read."""

    context: ApiContext
    call: Call
    prefix_count: PrefixCount | None
    """Where to count the bytes of the response."""
    check: IdentityCheck

    def finish(
        self,
        scan: Scan,
        steps: Steps[None],
        new_scan: Callable[[], Scan],
        respond: Callable[[list[bytes], Release], None],
    ) -> Job:
        """Continue `scan` right after its first step. `respond` gets the header and the chunks of the body.

        If the budget is exhausted or the store is replaced, what was read so far is dropped, and the read waits
        without memory or a snapshot. Then `new_scan` reads the newest state. A delay keeps it linearizable.
        """
        context, node, expected_bytes = self.context, self.context.node, scan.expected_bytes
        # A read that is long only because it counts many keys does not wait.
        if expected_bytes > LARGE_BYTES:
            share = node.list_budget.acquire(expected_bytes, self.call.flow, may_reject=not isinstance(scan, KeyRead))
        else:
            share = node.list_budget.begin_small(expected_bytes or 1, self.call.flow)
        with ExitStack() as unless_sent:
            unless_sent.callback(share.close)
            must_restart = not share.granted
            while True:
                if must_restart:
                    steps.close()
                    del scan, steps
                    yield from wait_for(share)
                    yield from self.authorise_again()
                    scan = new_scan()
                    steps = first_step(scan)
                chunks, started_s = [context.header_now()], node.now()
                if not (yield from self._read(scan, steps, share)):
                    return
                if scan.is_done:
                    break
                must_restart = True
            node.slow_requests.note("reads", 1, node.now() - started_s)
            if not self.is_still_permitted():
                return
            for chunk in scan.chunks():
                chunks.append(chunk)
                if not scan.is_joined:
                    yield None
            unless_sent.pop_all()
        self.note_sent(sum(map(len, chunks)), share)
        respond(chunks, share.release)

    def _read(self, scan: Scan, steps: Steps[None], share: BudgetShare) -> Generator[Signal | float | None, None, bool]:
        """Run `on_snapshot` within the budget. Returns False if the call has ended."""
        with closing(on_snapshot(self.context.node.backend, scan, steps)) as reading:
            for _ in reading:
                yield None
                while (expected_bytes := scan.expected_bytes) > LARGE_BYTES and not share.grow_to(expected_bytes):
                    yield from wait_for(share)
                if self.call.cancelled:  # inner calls, as for a lock, are not closed with the outer call
                    return False
                if scan.held_bytes > MAX_REPLY_BYTES:
                    reject(self.call, _too_large(scan.held_bytes))
                    return False
        return True

    def authorise_again(self) -> Job:
        """After a wait, in which permissions may have changed. A rejection ends the call, and with it the job."""
        yield from called_back(lambda allow: self.context.authorise(self.call, self.check, allow, None))

    def is_still_permitted(self) -> bool:
        """False: permissions have changed during the read, and the call is rejected."""
        return self.context.permits(self.call, self.context.auth.check_identity)

    def note_sent(self, size_bytes: int, share: BudgetShare | None) -> None:
        """From now on the connection releases `share`."""
        if self.prefix_count is not None:
            self.prefix_count.sent_bytes += size_bytes
        if share is not None:
            share.start_sending(size_bytes, self.call.cut_off)


def wait_for(share: BudgetShare) -> Job:
    """Wait until the budget grants what `share` has requested."""
    if not share.granted or share.wanted_bytes:
        granted = Signal()
        share.on_granted = granted.notify
        yield granted


def _too_large(size_bytes: int) -> Status:
    text = f"grpc: trying to send message larger than max ({size_bytes} vs. {MAX_REPLY_BYTES})"
    return Status(Code.RESOURCE_EXHAUSTED, text)

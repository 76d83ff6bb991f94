"""`raftkv make-mirror`."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Final

from raftkv.cli.commands.other_cluster import new_prefix_of, other_client_arguments
from raftkv.cli.commands.requests import batches
from raftkv.cli.framework.connection import client_arguments
from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, CommandError, failing_on_closed_output
from raftkv.cli.framework.outages import outlasting
from raftkv.cli.framework.signals import exit_on_interrupt, propagating_thread_errors, start_thread
from raftkv.client import Client, Op
from raftkv.client._interval import after_prefix
from raftkv.tools.migrate.protection import require_protected_target

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session
    from raftkv.client import Event, RangeResult

REPORT_S: Final = 30.0
"""How often the number of copied changes is printed, as in etcdctl."""
KEYS_PER_PAGE: Final = 1000


def make_mirror(session: Session) -> None:
    """Runs until it fails or is interrupted."""
    target = session.one_argument("the address of the cluster to copy to")
    prefix = os.fsencode(session.flag("prefix"))
    new_prefix = new_prefix_of(session)
    exit_on_interrupt()
    with (
        failing_on_closed_output(
            "A restart copies all keys again. Keys deleted in the meantime remain at the destination"
        ),
        propagating_thread_errors(),
        _destination(session, target) as destination,
    ):
        copy = _Copy(destination, prefix, new_prefix, max(session.flag("max-txn-ops"), 1))
        start_thread(copy.report, session)
        revision = session.flag("rev")
        if revision <= 1:
            revision = copy.copy_existing(session.client) + 1
        copy.follow(session.client, revision)


class _Copy:
    def __init__(self, destination: Client, prefix: bytes, new_prefix: bytes, max_operations: int) -> None:
        self._destination: Final = destination
        self._prefix: Final = prefix
        self._new_prefix: Final = new_prefix
        self._max_operations: Final = max_operations
        self._copied = 0
        self._is_running = False
        """Until then, a cluster that cannot be reached is more likely a wrong address than an outage."""

    def report(self, session: Session) -> None:
        while True:
            time.sleep(REPORT_S)
            session.out.line(str(self._copied))
            session.out.flush()

    def copy_existing(self, source: Client) -> int:
        """Copy the current keys, and return their revision."""
        revision = 0
        for page in self._pages(source):
            revision = revision or page.revision
            for batch in batches(page, self._max_operations):
                self._commit([Op.put(self._new_key(kv.key), kv.value) for kv in batch])
        self._is_running = True
        return revision

    def _pages(self, source: Client) -> Iterator[RangeResult]:
        """Unlike `source.pages`, it resumes after an outage."""
        read = partial(source.range, end=after_prefix(self._prefix), limit=KEYS_PER_PAGE)
        page = read(start=self._prefix or None)
        revision = page.revision
        yield page
        while page.more:
            page = outlasting(partial(read, start=page[-1].key + b"\0", revision=revision))
            yield page

    def follow(self, source: Client, revision: int) -> None:
        """Copy all changes from this revision on. Each revision becomes one transaction, unless it is too large."""
        with ExitStack() as watching:
            changes = source.watch(prefix=self._prefix, revision=revision)
            self._call(partial(watching.enter_context, changes))
            self._is_running = True
            while (response := changes.next_answer()) is not None:
                for _revision, events in groupby(response.events, key=lambda event: event.revision):
                    self._commit([self._operation(event) for event in events])

    def _operation(self, event: Event) -> Op:
        key = self._new_key(event.key)
        return Op.delete(key) if event.kind == "delete" else Op.put(key, event.value)

    def _new_key(self, key: bytes) -> bytes:
        return self._new_prefix + key[len(self._prefix) :]

    def _commit(self, operations: Sequence[Op]) -> None:
        for start in range(0, len(operations), self._max_operations):
            part = operations[start : start + self._max_operations]
            # A write with an unknown outcome is not repeated: it might be applied late, over a newer value.
            self._call(self._destination.txn().then(*part).commit)
            self._copied += len(part)
            self._is_running = True

    def _call(self, attempt: Callable[[], object]) -> None:
        if self._is_running:
            outlasting(attempt)
        else:
            attempt()


def _destination(session: Session, address: str) -> Client:
    """A client of a cluster that may get the keys. Raises CommandError, StartError and EtcdError."""
    if "://" not in address and not session.flag("dest-insecure-transport"):
        address = f"https://{address}"
    arguments = other_client_arguments(session, "dest", [address], session.flag("dest-password") or None)
    arguments |= {"connect_timeout": session.flag("dial-timeout") or None, "wait_for_ready": True}
    try:
        destination = Client(**arguments)
    except ValueError as error:
        raise CommandError(f"the destination: {error}", code=EXIT_BAD_ARGUMENTS) from None
    if not session.flag("allow-unprotected"):
        source = client_arguments(session.args, session.client.endpoints, session.login) | {"wait_for_ready": True}
        asyncio.run(require_protected_target(source, arguments))
    return destination

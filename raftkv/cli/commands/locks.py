"""`raftkv lock` and `raftkv elect`."""

from __future__ import annotations

import os
import signal
from contextlib import ExitStack
from typing import TYPE_CHECKING, Final

from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_FAILED, CommandError
from raftkv.cli.framework.outages import outlasting
from raftkv.cli.framework.program import program_name
from raftkv.cli.framework.signals import Stopped, recording_signals, stoppable
from raftkv.client import LeaseLost, OutcomeUnknown, Unavailable
from raftkv.client._errors import is_overdue
from raftkv.client._methods import RANGE
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.system.process_tree import ProcessTree

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from raftkv.cli.framework.session import Session
    from raftkv.client import Lock

ELECTION_TTL_S: Final = 60
GRACE_S: Final = 2.0
"""From SIGTERM to SIGKILL for a command that has lost its lock. Short, because the next holder may already run."""
MIN_POLL_S: Final = 0.001
MAX_POLL_S: Final = 0.05
"""The longest time before the exit of the command, or a signal, is noticed."""


def lock(session: Session) -> int:
    if not session.arguments:
        raise CommandError("lock needs a name, and optionally a command to run", code=EXIT_BAD_ARGUMENTS)
    name, *command = session.arguments
    held = session.client.lock(os.fsencode(name), ttl=session.flag("ttl"))
    is_acquired = False
    try:
        with ExitStack() as holding:
            with stoppable():
                _queue(lambda: holding.enter_context(held))
                is_acquired = True
                if not command:
                    _print_key(session, held.key)
                    held.wait_lost()
                    held.check()
            return _run(command, held)
    except Stopped:
        if is_acquired:
            return 0
        raise CommandError("context canceled: interrupted before the lock was acquired") from None
    finally:
        held.release()  # a signal may arrive before the stack knows of the lock


def _queue(wait: Callable[[], object]) -> None:
    """Wait for a lock or an election. If an outage lasts longer than the lease, queue again with a new one."""

    def has_won() -> bool:
        try:
            wait()
        except LeaseLost as lost:
            if not is_overdue(lost):
                raise  # someone has removed this waiter
            return False
        return True

    if not has_won():
        while not outlasting(has_won, (Unavailable, OutcomeUnknown)):  # a lease that was granted unseen just expires
            pass


def _run(command: Sequence[str], held: Lock) -> int:
    """The exit code of the command. A signal to stop ends the command first, while the lock is still held."""
    variables = {"ETCD_LOCK_KEY": os.fsdecode(held.key), "ETCD_LOCK_REV": str(held.token)}
    with recording_signals() as received:
        try:
            tree = ProcessTree(command, os.environ | variables)
        except OSError as failure:
            raise CommandError(f"cannot run {command[0]}: {failure.strerror}") from None
        poll_s, was_terminated = MIN_POLL_S, False
        while (code := tree.poll()) is None:
            if received - {signal.SIGINT}:  # a terminal sends that one to the command too
                received.clear()
                was_terminated = True
                tree.terminate_command()
            held.wait_lost(poll_s)
            poll_s = min(2 * poll_s, MAX_POLL_S)
            try:
                held.check()
            except LeaseLost as lost:
                tree.terminate(GRACE_S)
                hint = f"{command[0]} was terminated, because another holder may be running"
                raise CommandError(lost.text, hint) from None
        if was_terminated or received - {signal.SIGINT}:
            tree.terminate(GRACE_S)  # a shell dies without stopping its command, which would run on without the lock
    if code > 0 and program_name() == "etcdctl":
        raise CommandError(f"exit status {code}", code=code)
    return code if code >= 0 else 128 - code


def _print_key(session: Session, key: bytes) -> None:
    out = session.out
    response = session.call(RANGE, rpc_pb2.RangeRequest(key=key))
    out.response(response, lambda: out.kvs(response.kvs))
    out.flush()


def elect(session: Session) -> int:
    if len(session.arguments) not in (1, 2):
        raise CommandError("elect needs the name of an election, and optionally a value", code=EXIT_BAD_ARGUMENTS)
    listens = session.flag("listen")
    if listens == (len(session.arguments) == 2):
        text = "a value and --listen are mutually exclusive" if listens else "the value is missing"
        raise CommandError(text, "Pass a value to campaign, or --listen to observe", EXIT_BAD_ARGUMENTS)
    election = session.client.election(os.fsencode(session.arguments[0]), ttl=ELECTION_TTL_S)
    if listens:
        try:
            with stoppable():
                for leader in election.observe():
                    _print_leader(session, kv_pb2.KeyValue(**leader._asdict()))
        except Stopped:
            return 0
        return EXIT_FAILED
    value = os.fsencode(session.arguments[1])
    candidate = election.campaign(value)
    leads = False

    def campaign() -> None:
        nonlocal candidate, leads
        candidate = election.campaign(value)  # each can campaign only once
        leads = candidate.win()

    try:
        with stoppable():
            _queue(campaign)
            _print_key(session, candidate.key)
            candidate.wait_lost()
            candidate.check()
            return EXIT_FAILED
    except Stopped:
        if leads:
            return 0
        raise CommandError("context canceled: interrupted before the election was won") from None
    finally:
        candidate.resign()


def _print_leader(session: Session, leader: kv_pb2.KeyValue) -> None:
    out = session.out
    response = rpc_pb2.RangeResponse(kvs=[leader], count=1)
    response.header.revision = leader.mod_revision
    out.response(response, lambda: out.kv(leader))
    out.flush()

"""`raftkv lock` and `raftkv elect`."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from typing import TYPE_CHECKING, Final

from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_FAILED, CommandError
from raftkv.cli.framework.signals import Stopped, stoppable
from raftkv.client._methods import RANGE
from raftkv.pb import kv_pb2, rpc_pb2

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.cli.framework.session import Session
    from raftkv.client import Leadership, Lock

ELECTION_TTL_S: Final = 60
POLL_S: Final = 0.2
"""How often to check whether the lock or the leadership was lost."""


def lock(session: Session) -> int:
    if not session.arguments:
        raise CommandError("lock needs a name, and optionally a command to run", code=EXIT_BAD_ARGUMENTS)
    name, *command = session.arguments
    held = session.client.lock(os.fsencode(name), ttl=session.flag("ttl"))
    is_acquired = False
    try:
        with stoppable():
            is_acquired = held.acquire()
            if not command:
                _print_key(session, held.key)
                _wait_until_lost(held)
                raise CommandError("the lock was lost: its lease could not be renewed in time")
        return _run(command, held)
    except Stopped:
        return 0 if is_acquired else EXIT_FAILED
    finally:
        held.release()


def _run(command: Sequence[str], held: Lock) -> int:
    """The exit code of the command. SIGINT and SIGTERM reach the command instead of stopping this process."""
    variables = {"ETCD_LOCK_KEY": os.fsdecode(held.key), "ETCD_LOCK_REV": str(held.token)}
    try:
        process = subprocess.Popen(command, env=os.environ | variables)
    except OSError as failure:
        raise CommandError(f"cannot run {command[0]}: {failure.strerror}") from None
    handlers = {signal.SIGINT: signal.signal(signal.SIGINT, signal.SIG_IGN)}  # a terminal sends it to both
    handlers[signal.SIGTERM] = signal.signal(signal.SIGTERM, lambda _number, _frame: process.terminate())
    try:
        code = process.wait()
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
    return code if code >= 0 else 128 - code


def _print_key(session: Session, key: bytes) -> None:
    out = session.out
    response = session.call(RANGE, rpc_pb2.RangeRequest(key=key))

    def simple() -> None:
        for kv in response.kvs:
            out.kv(kv)

    out.response(response, simple)
    out.flush()


def _wait_until_lost(held: Lock | Leadership) -> None:
    while not held.is_lost:
        time.sleep(POLL_S)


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
    candidate = election.campaign(os.fsencode(session.arguments[1]))
    leads = False
    try:
        with stoppable():
            leads = candidate.win()
            _print_key(session, candidate.key)
            _wait_until_lost(candidate)
            raise CommandError("leadership was lost: its lease could not be renewed in time")
    except Stopped:
        return 0 if leads else EXIT_FAILED
    finally:
        candidate.resign()


def _print_leader(session: Session, leader: kv_pb2.KeyValue) -> None:
    out = session.out
    response = rpc_pb2.RangeResponse(kvs=[leader], count=1)
    response.header.revision = leader.mod_revision
    out.response(response, lambda: out.kv(leader))
    out.flush()

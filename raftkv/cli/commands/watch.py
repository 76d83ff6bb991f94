"""`raftkv watch`."""

from __future__ import annotations

import os
import subprocess
import threading
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.cli.commands.requests import interval_of
from raftkv.cli.commands.tables.keys import WATCH
from raftkv.cli.commands.txn_text import words_of
from raftkv.cli.framework.connection import warn_about_env_file
from raftkv.cli.framework.failures import (
    EXIT_BAD_ARGUMENTS,
    EXIT_BAD_INPUT,
    EXIT_WATCH_CANCELED,
    CommandError,
    exit_code,
    print_error,
)
from raftkv.cli.framework.flags import ParsedArgs, by_name, read
from raftkv.cli.framework.outages import outlasting
from raftkv.cli.framework.signals import exit_on_interrupt, propagating_thread_errors, start_thread
from raftkv.cli.framework.stdin import read_line
from raftkv.cli.output.gotext import quoted
from raftkv.cli.output.stream import Format
from raftkv.client import EtcdError, Refused
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.tools.remedies import described, remedy

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session
    from raftkv.client import Event, Watch, WatchAnswer

POLL_S: Final = 0.2
"""The polling interval of an interactive watch, so that it notices a `progress` request."""
_NO_KEY: Final = "watch needs a key, or the start and end of a range"


class WatchSpec(NamedTuple):
    key: bytes
    range_end: bytes
    command: tuple[str, ...]
    """The command to run for each event."""


def watch(session: Session) -> None:
    exit_on_interrupt()
    if session.flag("interactive"):
        with propagating_thread_errors():
            _interactive(session)
    spec = _spec_of(session.args)
    _follow(session, session.args, spec, _start_watch(session, session.args, spec))


def _spec_of(args: ParsedArgs) -> WatchSpec:
    """Raises CommandError. ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END may name what to watch."""
    words, command = args.positional, args.positional[:0]
    if args.dashes_at is not None:
        words, command = words[: args.dashes_at], words[args.dashes_at :]
    if args.dashes_at is not None and not command:
        raise CommandError("there is no command after --", code=EXIT_BAD_ARGUMENTS)
    key, end = os.environ.get("ETCDCTL_WATCH_KEY", ""), os.environ.get("ETCDCTL_WATCH_RANGE_END", "")
    if end and not key:
        raise CommandError("ETCDCTL_WATCH_RANGE_END is set without ETCDCTL_WATCH_KEY", code=EXIT_BAD_ARGUMENTS)
    if key and words:
        text = f"the key {words[0]!r} is given, and ETCDCTL_WATCH_KEY names another one"
        raise CommandError(text, "Omit one of them", EXIT_BAD_ARGUMENTS)
    if key:
        warn_about_env_file()  # watching the wrong key is no error
    words = words or ((key, end) if end else (key,) if key else ())
    if not words or len(words) > 2:
        raise CommandError(_NO_KEY, code=EXIT_BAD_ARGUMENTS)
    return WatchSpec(*interval_of(args, words), command)


def _start_watch(session: Session, args: ParsedArgs, spec: WatchSpec) -> Watch:
    """Raises CommandError if the server rejects the watch, and Unavailable."""
    revision, previous = args["rev"], args["prev-kv"]
    if spec.range_end:
        changes = session.client.watch(start=spec.key, end=spec.range_end, revision=revision, previous=previous)
    else:
        changes = session.client.watch(spec.key, revision=revision, previous=previous)
    try:
        return changes.__enter__()
    except Refused as rejection:
        raise _canceled(rejection) from rejection


def _canceled(failure: EtcdError) -> CommandError:
    text = described(failure)
    return CommandError(f"watch is canceled by the server: {text}", remedy(text), exit_code(text, EXIT_WATCH_CANCELED))


def _follow(session: Session, args: ParsedArgs, spec: WatchSpec, changes: Watch, is_interactive: bool = False) -> None:
    """Print events until the server cancels the watch, which raises CommandError."""
    try:
        while not changes.is_closed:
            response = changes.next_answer(POLL_S if is_interactive else None)
            if response is None:
                continue
            if response.events or is_interactive or args["progress-notify"]:
                _print(session, response)
            for event in response.events:
                _run(spec.command, event, response.revision)
    except EtcdError as failure:
        raise _canceled(failure) from failure
    finally:
        changes.close()


_printing: Final = threading.Lock()


def _print(session: Session, response: WatchAnswer) -> None:
    out = session.out
    with _printing:
        if not response.events and out.form is not Format.NATIVE_JSON:
            out.line(f"progress notify: {response.revision}")
        if out.is_pretty:
            for event in response.events:
                out.change(event)
        elif out.form is Format.SIMPLE:
            for event in response.events:
                out.line(event.kind.upper())
                if event.previous is not None:
                    out.kv(event.previous)
                out.kv(event.kv)
        else:
            header = rpc_pb2.ResponseHeader(**response.header._asdict())
            out.message(rpc_pb2.WatchResponse(header=header, events=map(_message, response.events)))
        out.flush()


def _message(event: Event) -> kv_pb2.Event:
    kind = kv_pb2.Event.DELETE if event.kind == "delete" else kv_pb2.Event.PUT
    previous = None if event.previous is None else kv_pb2.KeyValue(**event.previous._asdict())
    return kv_pb2.Event(type=kind, kv=kv_pb2.KeyValue(**event.kv._asdict()), prev_kv=previous)


def _run(command: Sequence[str], event: Event, revision: int) -> None:
    if not command:
        return
    variables = {
        "ETCD_WATCH_REVISION": str(revision),
        "ETCD_WATCH_EVENT_TYPE": quoted(event.kind.upper()),
        "ETCD_WATCH_KEY": quoted(event.key),
        "ETCD_WATCH_VALUE": quoted(event.value),
    }
    try:
        # No stdin: the first event's command would consume the input of later ones, or of `watch -i`.
        code = subprocess.run(command, stdin=subprocess.DEVNULL, env=os.environ | variables, check=False).returncode
    except OSError as failure:
        raise CommandError(f"cannot run {command[0]}: {failure.strerror}") from None
    if code:
        raise CommandError(f"{command[0]} failed with exit code {code}", "The watch was stopped")


# --- interactive ------------------------------------------------------------------------------------------------------


def _interactive(session: Session) -> None:
    """Reads watch commands from stdin. All watches run until stdin is closed."""
    watches: list[Watch] = []
    while data := read_line():
        line = os.fsdecode(data.rstrip(b"\n"))
        words = words_of(line)
        if words == ["watch"] and not os.environ.get("ETCDCTL_WATCH_KEY"):
            print_error(_NO_KEY)
        elif words[:1] == ["watch"]:
            try:
                args = read(words[1:], by_name(WATCH.flags), "watch")
            except CommandError as why:
                raise CommandError(why.text, why.hint, EXIT_BAD_ARGUMENTS) from None
            spec = _spec_of(args)
            start = partial(_start_watch, session, args, spec)
            try:
                changes = outlasting(start) if watches else start()  # an outage must not end the other watches
            except CommandError as why:
                print_error(why.text, why.hint)
                continue
            watches.append(changes)
            start_thread(_follow_interactive, session, args, spec, changes)
        elif words[:1] == ["progress"]:
            for changes in watches:
                changes.request_progress()
        else:
            print_error(f"{line.strip()!r} is not a command. Use watch or progress")
    raise CommandError("stdin was closed", code=EXIT_BAD_INPUT)


def _follow_interactive(session: Session, args: ParsedArgs, spec: WatchSpec, changes: Watch) -> None:
    """The other watches continue if this one fails."""
    try:
        _follow(session, args, spec, changes, is_interactive=True)
    except CommandError as why:
        print_error(why.text, why.hint)

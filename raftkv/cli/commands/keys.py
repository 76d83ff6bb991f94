"""`raftkv get`, `put`, `del` and `compaction`."""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING, Final

from raftkv.cli.base.failures import EXIT_BAD_ARGUMENTS, EXIT_FAILED, VerbError
from raftkv.cli.base.flags import NUMBER
from raftkv.cli.command import program_name
from raftkv.cli.commands.requests import delete_request, get_request, put_request
from raftkv.cli.commands.revision_times import revision_at
from raftkv.cli.commands.stdin import can_ask, is_agreed
from raftkv.cli.commands.tables.keys import MAX_WITHOUT_QUESTION
from raftkv.cli.output.stream import Format
from raftkv.client._methods import COMPACT, DELETE, LOCAL_RANGE, PUT, RANGE
from raftkv.display.escape import visible
from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.cli.base.session import Session
    from raftkv.cli.output.stream import Output
    from raftkv.pb import kv_pb2

PAUSE_S: Final = 2.0
"""Before an interval is deleted by a script, as in etcdctl."""


def get(session: Session) -> None:
    out, given = session.out, session.given
    if given["print-value-only"]:
        if out.form not in (Format.SIMPLE, Format.PRETTY):
            raise VerbError("--print-value-only is for plain text", "Leave out -o and -w", EXIT_BAD_ARGUMENTS)
        out.shows_values_only = True
    request = get_request(given)
    if given.has("at"):
        if given.has("rev"):
            raise VerbError("--at and --rev exclude each other", "Give only one of them", EXIT_BAD_ARGUMENTS)
        request.revision = revision_at(session, given["at"])
    answer = session.call(LOCAL_RANGE if request.serializable else RANGE, request)
    if request.count_only:
        out.answer(answer, lambda: out.line(str(answer.count)))
    elif given["decode"] or given["show-secrets"]:
        _print_decoded(session, request, answer)
    else:
        out.answer(answer, lambda: _print_kvs(out, answer.kvs), lambda: _show_kvs(out, request, answer))


def _print_decoded(session: Session, request: rpc_pb2.RangeRequest, answer: rpc_pb2.RangeResponse) -> None:
    """Objects of Kubernetes as text. Other values stay as they are, but for what could control a terminal."""
    from raftkv.display.kube.objects import stored_object
    from raftkv.display.kube.secrets import Mask
    from raftkv.display.text import readable

    out, mask = session.out, Mask(session.flag("show-secrets"))
    if out.form is Format.PROGRAMS:
        from raftkv.cli.output.programs import of_response

        found = of_response(answer)
        for kv, fields in zip(answer.kvs, found["kvs"], strict=True):
            decoded = None if request.keys_only else stored_object(kv.key, kv.value, mask)
            if decoded is not None:
                del fields["value" if "value" in fields else "value_base64"]
                fields["object"] = decoded
        out.json(found)
        return
    if out.form not in (Format.SIMPLE, Format.PRETTY):
        raise VerbError("--decode is for plain text and -o json", "Leave out -w", EXIT_BAD_ARGUMENTS)
    for kv in answer.kvs:
        if not out.shows_values_only:
            out.line(out.data(kv.key))
        if not request.keys_only:
            out.line(readable(kv.key, kv.value, mask))
    if not answer.kvs:
        out.note("There is no such key." if not request.range_end else "There are no such keys.")


def _print_kvs(out: Output, kvs: Sequence[kv_pb2.KeyValue]) -> None:
    for kv in kvs:
        out.kv(kv)


def _show_kvs(out: Output, request: rpc_pb2.RangeRequest, answer: rpc_pb2.RangeResponse) -> None:
    if not answer.kvs:
        out.note("There is no such key." if not request.range_end else "There are no such keys.")
    elif request.keys_only:
        for kv in answer.kvs:
            out.line(out.data(kv.key))
    elif out.shows_values_only or not request.range_end:
        _print_kvs(out, answer.kvs)
    else:
        show_table(out, answer.kvs)
    if answer.more:
        out.note(f"{len(answer.kvs):,} of {answer.count:,} keys.")


def show_table(out: Output, kvs: Sequence[kv_pb2.KeyValue]) -> None:
    from raftkv.cli.output.pretty import Column, table

    rows = ((out.data(kv.key), out.data(kv.value)) for kv in kvs)
    table((Column("KEY", "bold"), Column("VALUE")), rows)


def put(session: Session) -> None:
    out = session.out
    answer = session.call(PUT, put_request(session.given, reads_stdin=True))

    def simple() -> None:
        out.line("OK")
        if answer.HasField("prev_kv"):
            out.kv(answer.prev_kv)

    out.answer(answer, simple)


def delete(session: Session) -> int:
    out, given = session.out, session.given
    request = delete_request(given)
    if request.range_end and not given["yes"]:
        if can_ask() and program_name() == "raftkv":  # etcdctl never asks
            if not _confirmed(session, request):
                out.note("Nothing was deleted.")
                return EXIT_FAILED
        elif len(given.arguments) == 2 and not given["range"]:
            first, last = (visible(each) for each in given.arguments)
            sys.stderr.write(
                f"raftkv: keys from {first!r} to {last!r} will be deleted in {PAUSE_S:g} seconds. "
                "Interrupt the command to keep them; --range leaves out the pause\n"
            )
            time.sleep(PAUSE_S)
    answer = session.call(DELETE, request)

    def simple() -> None:
        out.line(str(answer.deleted))
        _print_kvs(out, answer.prev_kvs)

    def pretty() -> None:
        out.line("1 key deleted." if answer.deleted == 1 else f"{answer.deleted:,} keys deleted.")
        if answer.prev_kvs:
            show_table(out, answer.prev_kvs)

    out.answer(answer, simple, pretty)
    return 0


def _confirmed(session: Session, request: rpc_pb2.DeleteRangeRequest) -> bool:
    found = session.call(RANGE, rpc_pb2.RangeRequest(key=request.key, range_end=request.range_end, count_only=True))
    return found.count <= MAX_WITHOUT_QUESTION or is_agreed(f"This deletes {found.count:,} keys. Go on?")


def compact(session: Session) -> None:
    text = session.one_argument("the revision before which history is forgotten")
    try:
        revision = NUMBER.parse(text)
    except ValueError:
        raise VerbError(f"{text!r} is not a revision", code=EXIT_FAILED) from None
    answer = session.call(COMPACT, rpc_pb2.CompactionRequest(revision=revision, physical=session.flag("physical")))
    session.out.confirm(answer, f"compacted revision {revision}")

"""`raftkv get`, `put`, `del` and `compaction`."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from raftkv.cli.commands.requests import delete_request, get_request, put_request
from raftkv.cli.commands.revision_times import revision_at
from raftkv.cli.commands.tables.keys import MAX_WITHOUT_PROMPT
from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_FAILED, CommandError
from raftkv.cli.framework.flags import NUMBER
from raftkv.cli.framework.program import program_name
from raftkv.cli.framework.stdin import can_prompt, confirm
from raftkv.cli.output.stdio import write_stderr
from raftkv.cli.output.stream import Format
from raftkv.client._methods import COMPACT, DELETE, LOCAL_RANGE, PUT, RANGE
from raftkv.display.escape import visible_line
from raftkv.display.units import counted
from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.cli.framework.session import Session
    from raftkv.cli.output.stream import Output
    from raftkv.pb import kv_pb2

PAUSE_S: Final = 2.0
"""The delay before a script deletes a range, as in etcdctl."""


def get(session: Session) -> None:
    out, args = session.out, session.args
    if args["print-value-only"]:
        if out.form not in (Format.SIMPLE, Format.PRETTY):
            raise CommandError("--print-value-only needs plain text output", "Omit -o and -w", EXIT_BAD_ARGUMENTS)
        out.shows_values_only = True
    request = get_request(args)
    if args.has("at"):
        if args.has("rev"):
            raise CommandError("--at and --rev are mutually exclusive", "Use only one of them", EXIT_BAD_ARGUMENTS)
        request.revision = revision_at(session, args["at"])
    response = session.call(LOCAL_RANGE if request.serializable else RANGE, request)
    if request.count_only:
        out.result(response, str(response.count))
    elif args["decode"] or args["show-secrets"]:
        _print_decoded(session, request, response)
    else:
        out.response(response, lambda: out.kvs(response.kvs), lambda: _show_kvs(out, request, response))


def _print_decoded(session: Session, request: rpc_pb2.RangeRequest, response: rpc_pb2.RangeResponse) -> None:
    """Print Kubernetes objects as text. Other values are unchanged, except that control characters are escaped."""
    from raftkv.display.kube.objects import stored_object
    from raftkv.display.kube.secrets import Mask
    from raftkv.display.text import readable

    out, mask = session.out, Mask(session.flag("show-secrets"))
    if out.form is Format.NATIVE_JSON:
        from raftkv.cli.output.native_json import of_response

        found = of_response(response)
        for kv, fields in zip(response.kvs, found["kvs"], strict=True):
            decoded = None if request.keys_only else stored_object(kv.key, kv.value, mask)
            if decoded is not None:
                del fields["value" if "value" in fields else "value_base64"]
                fields["object"] = decoded
        out.json(found)
        return
    if out.form not in (Format.SIMPLE, Format.PRETTY):
        raise CommandError("--decode needs plain text or -o json", "Omit -w", EXIT_BAD_ARGUMENTS)
    for kv in response.kvs:
        if not out.shows_values_only:
            out.key(kv.key)
        if not request.keys_only:
            out.text(readable(kv.key, kv.value, mask))
    if not response.kvs:
        out.note("Key not found." if not request.range_end else "No keys found.")


def _show_kvs(out: Output, request: rpc_pb2.RangeRequest, response: rpc_pb2.RangeResponse) -> None:
    if not response.kvs:
        out.note("Key not found." if not request.range_end else "No keys found.")
    elif request.keys_only:
        for kv in response.kvs:
            out.key(kv.key)
    elif out.shows_values_only or not request.range_end:
        out.kvs(response.kvs)
    else:
        show_table(out, response.kvs)
    if response.more:
        out.note(f"{len(response.kvs):,} of {response.count:,} keys.")


def show_table(out: Output, kvs: Sequence[kv_pb2.KeyValue]) -> None:
    from raftkv.cli.output.pretty import Column, table

    rows = ((out.data(kv.key), out.data(kv.value)) for kv in kvs)
    table((Column("KEY", "bold"), Column("VALUE", is_multiline=True)), rows)


def put(session: Session) -> None:
    response = session.call(PUT, put_request(session.args, reads_stdin=True))
    session.out.response(response, lambda: session.out.put(response))


def delete(session: Session) -> int:
    out, args = session.out, session.args
    request = delete_request(args)
    if request.range_end and not args["yes"]:
        if can_prompt() and program_name() == "raftkv":  # etcdctl never asks
            if not _confirmed(session, request):
                out.note("Nothing was deleted.")
                return EXIT_FAILED
        elif len(args.positional) == 2 and not args["range"]:
            first, last = (visible_line(each) for each in args.positional)
            write_stderr(
                f"raftkv: keys from {first!r} to {last!r} will be deleted in {PAUSE_S:g} seconds. "
                "Interrupt the command to keep them; --range skips the delay\n"
            )
            time.sleep(PAUSE_S)
    response = session.call(DELETE, request)

    def pretty() -> None:
        out.line(f"{counted(response.deleted, 'key')} deleted.")
        if response.prev_kvs:
            show_table(out, response.prev_kvs)

    out.response(response, lambda: out.deletion(response), pretty)
    return 0


def _confirmed(session: Session, request: rpc_pb2.DeleteRangeRequest) -> bool:
    found = session.call(RANGE, rpc_pb2.RangeRequest(key=request.key, range_end=request.range_end, count_only=True))
    return found.count <= MAX_WITHOUT_PROMPT or confirm(f"This deletes {found.count:,} keys. Continue?")


def compact(session: Session) -> None:
    text = session.one_argument("the revision to compact at")
    try:
        revision = NUMBER.parse(text)
    except ValueError:
        raise CommandError(f"{text!r} is not a revision", code=EXIT_FAILED) from None
    response = session.call(COMPACT, rpc_pb2.CompactionRequest(revision=revision, physical=session.flag("physical")))
    session.out.confirm(response, f"compacted revision {revision}")

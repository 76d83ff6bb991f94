"""`raftkv txn`."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from raftkv.cli.commands.txn_text import comparison, operation
from raftkv.cli.framework.failures import EXIT_BAD_INPUT, CommandError
from raftkv.cli.framework.stdin import read_line
from raftkv.client._methods import READ_TXN, TXN
from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session
    from raftkv.cli.output.stream import Output

T = TypeVar("T")


def txn(session: Session) -> None:
    session.no_arguments()
    out = session.out
    # A terminal gets the same prompts without -i, but on stderr.
    say = out.line if session.flag("interactive") else out.note
    say("compares:")
    compare = _read(comparison)
    say("success requests (get, put, del):")
    success = _read(operation)
    say("failure requests (get, put, del):")
    failure = _read(operation)
    request = rpc_pb2.TxnRequest(compare=compare, success=success, failure=failure)
    only_reads = all(each.HasField("request_range") for each in (*success, *failure))
    response = session.call(READ_TXN if only_reads else TXN, request)
    out.response(response, lambda: _print(out, response))


def _read(parse: Callable[[str], T]) -> list[T]:
    """The lines up to an empty one. Raises CommandError."""
    found: list[T] = []
    while True:
        line = read_line()
        if not line.endswith(b"\n"):
            text = "unexpected end of input"
            hint = "Write three lists: comparisons, success operations, failure operations. End each with an empty line"
            raise CommandError(text, hint, EXIT_BAD_INPUT)
        stripped = line.decode(errors="surrogateescape").strip()
        if not stripped:
            return found
        found.append(parse(stripped))


def _print(out: Output, response: rpc_pb2.TxnResponse) -> None:
    out.line("SUCCESS" if response.succeeded else "FAILURE")
    for result in response.responses:
        out.line()
        if result.HasField("response_range"):
            out.kvs(result.response_range.kvs)
        elif result.HasField("response_put"):
            out.put(result.response_put)
        else:
            out.deletion(result.response_delete_range)

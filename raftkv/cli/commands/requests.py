"""Builds the requests of `get`, `put` and `del` from their arguments. `txn` reads the same syntax from stdin."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_BAD_VALUE, CommandError
from raftkv.cli.framework.flags import ParsedArgs
from raftkv.cli.framework.stdin import read_all
from raftkv.cli.output.stdio import write_stderr
from raftkv.client import KeyValue
from raftkv.client._interval import TO_THE_END, after_prefix
from raftkv.pb import rpc_pb2

_MAX_BATCH_BYTES: Final = 1 << 20
"""Keys and values per transaction; members accept 1.5 MiB by default. A larger value is sent alone."""
_TARGETS: Final = {
    "": rpc_pb2.RangeRequest.KEY,
    "KEY": rpc_pb2.RangeRequest.KEY,
    "VERSION": rpc_pb2.RangeRequest.VERSION,
    "CREATE": rpc_pb2.RangeRequest.CREATE,
    "MODIFY": rpc_pb2.RangeRequest.MOD,
    "VALUE": rpc_pb2.RangeRequest.VALUE,
}
_ORDERS: Final = {
    "": rpc_pb2.RangeRequest.NONE,
    "ASCEND": rpc_pb2.RangeRequest.ASCEND,
    "DESCEND": rpc_pb2.RangeRequest.DESCEND,
}


def get_request(args: ParsedArgs) -> rpc_pb2.RangeRequest:
    """Raises CommandError."""
    if args["keys-only"] and args["count-only"]:
        raise _contradiction("--keys-only", "--count-only")
    key, end = interval(args, "get")
    order, target = args["order"].upper(), args["sort-by"].upper()
    if order not in _ORDERS:
        raise _no_such_value("order", args["order"], "ASCEND or DESCEND")
    if target not in _TARGETS:
        raise _no_such_value("sort-by", args["sort-by"], "KEY, VERSION, CREATE, MODIFY or VALUE")
    for what in ("create", "mod"):
        low, high = args[f"min-{what}-rev"], args[f"max-{what}-rev"]
        if 0 < high < low:
            raise CommandError(f"--min-{what}-rev={low} is after --max-{what}-rev={high}", code=EXIT_BAD_VALUE)
    return rpc_pb2.RangeRequest(
        key=key,
        range_end=end,
        limit=args["limit"],
        revision=max(args["rev"], 0),
        sort_order=_ORDERS[order],
        sort_target=_TARGETS[target],
        serializable=is_serializable(args),
        keys_only=args["keys-only"],
        count_only=args["count-only"],
        min_mod_revision=max(args["min-mod-rev"], 0),
        max_mod_revision=max(args["max-mod-rev"], 0),
        min_create_revision=max(args["min-create-rev"], 0),
        max_create_revision=max(args["max-create-rev"], 0),
    )


def is_serializable(args: ParsedArgs) -> bool:
    """Raises CommandError."""
    if args["consistency"] not in ("l", "s"):
        raise _no_such_value("consistency", args["consistency"], "l or s")
    return bool(args["consistency"] == "s")


def put_request(args: ParsedArgs, reads_stdin: bool = False) -> rpc_pb2.PutRequest:
    """Raises CommandError. `reads_stdin`: a missing value is read from there."""
    words = args.positional
    keeps_value = args["ignore-value"]
    if not words or len(words) > 2 or (len(words) == 1 and not keeps_value and not reads_stdin):
        raise CommandError("put needs a key and a value", code=EXIT_BAD_ARGUMENTS)
    if keeps_value and len(words) == 2:
        raise CommandError("--ignore-value keeps the value, but a new value was given", code=EXIT_BAD_ARGUMENTS)
    lease = lease_id(args["lease"])
    value = b"" if keeps_value else os.fsencode(words[1]) if len(words) == 2 else _from_stdin()
    return rpc_pb2.PutRequest(
        key=os.fsencode(words[0]),
        value=value,
        lease=lease,
        prev_kv=args["prev-kv"],
        ignore_value=keeps_value,
        ignore_lease=args["ignore-lease"],
    )


def _from_stdin() -> bytes:
    if sys.stdin.isatty():
        write_stderr("Type the value; finish with Ctrl-D at the start of a line.\n")
    value = read_all()
    if not value:
        raise CommandError("put needs a value", "Pass it after the key, or on stdin", EXIT_BAD_ARGUMENTS)
    return value


def delete_request(args: ParsedArgs) -> rpc_pb2.DeleteRangeRequest:
    """Raises CommandError."""
    key, end = interval(args, "del")
    return rpc_pb2.DeleteRangeRequest(key=key, range_end=end, prev_kv=args["prev-kv"])


def interval(args: ParsedArgs, command: str) -> tuple[bytes, bytes]:
    """`key` and `range_end` of a request. Raises CommandError."""
    if len(args.positional) not in (1, 2):
        raise CommandError(f"{command} needs a key, or the start and end of a range", code=EXIT_BAD_ARGUMENTS)
    return interval_of(args, args.positional)


def interval_of(args: ParsedArgs, texts: Sequence[str]) -> tuple[bytes, bytes]:
    """What one or two keys mean together with --prefix and --from-key. Raises CommandError."""
    words = [os.fsencode(each) for each in texts]
    is_prefix, is_open = args["prefix"], args.values.get("from-key")  # `watch` has no such flag
    if is_prefix and is_open:
        raise _contradiction("--prefix", "--from-key")
    if len(words) == 2:
        if is_prefix or is_open:
            flag = "--prefix" if is_prefix else "--from-key"
            raise CommandError(f"{flag} takes one key, but two were given", code=EXIT_BAD_ARGUMENTS)
        return words[0], words[1]
    key = words[0]
    if is_prefix:
        return key or TO_THE_END, after_prefix(key)
    return (key or TO_THE_END, TO_THE_END) if is_open else (key, b"")


def batches(kvs: Iterable[KeyValue], max_keys: int) -> Iterator[list[KeyValue]]:
    """Groups that one transaction can put."""
    batch: list[KeyValue] = []
    size_bytes = 0
    for kv in kvs:
        kv_bytes = len(kv.key) + len(kv.value)
        if batch and (len(batch) == max_keys or size_bytes + kv_bytes > _MAX_BATCH_BYTES):
            yield batch
            batch, size_bytes = [], 0
        batch.append(kv)
        size_bytes += kv_bytes
    if batch:
        yield batch


def lease_id(text: str) -> int:
    """Raises CommandError."""
    return _hexadecimal_id(text, "lease", range(-(2**63), 2**63))


def member_id(text: str) -> int:
    """Raises CommandError."""
    return _hexadecimal_id(text, "member", range(2**64))


def _hexadecimal_id(text: str, noun: str, valid: range) -> int:
    sign = "[+-]?" if valid.start < 0 else ""
    if not re.fullmatch(f"{sign}[0-9A-Fa-f]+", text) or int(text, 16) not in valid:
        hint = f"Ids are hexadecimal, as in `raftkv {noun} list`"
        raise CommandError(f"{text!r} is not a {noun} id", hint, EXIT_BAD_ARGUMENTS)
    return int(text, 16)


def _contradiction(one: str, other: str) -> CommandError:
    return CommandError(f"{one} and {other} are mutually exclusive", "Use only one of them", EXIT_BAD_ARGUMENTS)


def _no_such_value(flag: str, value: str, known: str) -> CommandError:
    return CommandError(f"--{flag}={value}: unknown value", f"Choose {known}", EXIT_BAD_VALUE)

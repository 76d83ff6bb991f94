"""Requests of `get`, `put` and `del`, made of their flags and arguments. `txn` reads the same words from its input."""

from __future__ import annotations

import os
import sys
from typing import Final

from raftkv.cli.base.failures import EXIT_BAD_ARGUMENTS, EXIT_BAD_VALUE, VerbError
from raftkv.cli.base.flags import Given
from raftkv.cli.commands.stdin import read_all
from raftkv.client._interval import TO_THE_END, after_prefix
from raftkv.pb import rpc_pb2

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


def get_request(given: Given) -> rpc_pb2.RangeRequest:
    """Raises VerbError."""
    if given["keys-only"] and given["count-only"]:
        raise _contradiction("--keys-only", "--count-only")
    key, end = interval(given, "get")
    order, target = given["order"].upper(), given["sort-by"].upper()
    if order not in _ORDERS:
        raise _no_such_value("order", given["order"], "ASCEND or DESCEND")
    if target not in _TARGETS:
        raise _no_such_value("sort-by", given["sort-by"], "KEY, VERSION, CREATE, MODIFY or VALUE")
    for what in ("create", "mod"):
        low, high = given[f"min-{what}-rev"], given[f"max-{what}-rev"]
        if 0 < high < low:
            raise VerbError(f"--min-{what}-rev={low} is after --max-{what}-rev={high}", code=EXIT_BAD_VALUE)
    return rpc_pb2.RangeRequest(
        key=key,
        range_end=end,
        limit=given["limit"],
        revision=max(given["rev"], 0),
        sort_order=_ORDERS[order],
        sort_target=_TARGETS[target],
        serializable=is_serializable(given),
        keys_only=given["keys-only"],
        count_only=given["count-only"],
        min_mod_revision=max(given["min-mod-rev"], 0),
        max_mod_revision=max(given["max-mod-rev"], 0),
        min_create_revision=max(given["min-create-rev"], 0),
        max_create_revision=max(given["max-create-rev"], 0),
    )


def is_serializable(given: Given) -> bool:
    """Raises VerbError."""
    if given["consistency"] not in ("l", "s"):
        raise _no_such_value("consistency", given["consistency"], "l or s")
    return bool(given["consistency"] == "s")


def put_request(given: Given, reads_stdin: bool = False) -> rpc_pb2.PutRequest:
    """Raises VerbError. `reads_stdin`: a missing value is read from there."""
    words = given.arguments
    keeps_value = given["ignore-value"]
    if not words or len(words) > 2 or (len(words) == 1 and not keeps_value and not reads_stdin):
        raise VerbError("put needs a key and a value", code=EXIT_BAD_ARGUMENTS)
    if keeps_value and len(words) == 2:
        raise VerbError("--ignore-value keeps the value, but another one is given", code=EXIT_BAD_ARGUMENTS)
    lease = lease_id(given["lease"])
    value = b"" if keeps_value else os.fsencode(words[1]) if len(words) == 2 else _from_stdin()
    return rpc_pb2.PutRequest(
        key=os.fsencode(words[0]),
        value=value,
        lease=lease,
        prev_kv=given["prev-kv"],
        ignore_value=keeps_value,
        ignore_lease=given["ignore-lease"],
    )


def _from_stdin() -> bytes:
    if sys.stdin.isatty():
        sys.stderr.write("Type the value; end it with Ctrl-D at the beginning of a line.\n")
    value = read_all()
    if not value:
        raise VerbError("put needs a value", "Write it behind the key, or send it to stdin", EXIT_BAD_ARGUMENTS)
    return value


def delete_request(given: Given) -> rpc_pb2.DeleteRangeRequest:
    """Raises VerbError."""
    key, end = interval(given, "del")
    return rpc_pb2.DeleteRangeRequest(key=key, range_end=end, prev_kv=given["prev-kv"])


def interval(given: Given, command: str) -> tuple[bytes, bytes]:
    """`key` and `range_end` of a request. Raises VerbError."""
    words = [os.fsencode(each) for each in given.arguments]
    if not words or len(words) > 2:
        raise VerbError(f"{command} needs a key, or the two ends of an interval", code=EXIT_BAD_ARGUMENTS)
    is_prefix, is_open = given["prefix"], given["from-key"]
    if is_prefix and is_open:
        raise _contradiction("--prefix", "--from-key")
    if len(words) == 2:
        if is_prefix or is_open:
            flag = "--prefix" if is_prefix else "--from-key"
            raise VerbError(f"{flag} takes one key, and two are given", code=EXIT_BAD_ARGUMENTS)
        return words[0], words[1]
    key = words[0]
    if is_prefix:
        return key or TO_THE_END, after_prefix(key)
    return (key or TO_THE_END, TO_THE_END) if is_open else (key, b"")


def lease_id(text: str) -> int:
    """Raises VerbError."""
    digits = text[1:] if text[:1] in ("-", "+") else text
    try:
        number = int(text, 16) if digits.isalnum() and not digits.lower().startswith("0x") else None
    except ValueError:
        number = None
    if number is None or not -(2**63) <= number < 2**63:
        raise VerbError(f"{text!r} is not the id of a lease", "Ids are hexadecimal, as in `raftkv lease list`", 128)
    return number


def _contradiction(one: str, other: str) -> VerbError:
    return VerbError(f"{one} and {other} exclude each other", "Give only one of them", EXIT_BAD_ARGUMENTS)


def _no_such_value(flag: str, value: str, known: str) -> VerbError:
    return VerbError(f"--{flag}={value}: there is no such value", f"Choose {known}", EXIT_BAD_VALUE)

"""Finds the operations that a transaction ran, and the size of each one's response.

Only the response says which branches ran. It may hold hundreds of megabytes, so it is skimmed instead of parsed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from raftkv.pb import rpc_pb2

_SUCCEEDED: Final = rpc_pb2.TxnResponse.SUCCEEDED_FIELD_NUMBER
_RESPONSES: Final = rpc_pb2.TxnResponse.RESPONSES_FIELD_NUMBER


def operations_of(request: rpc_pb2.TxnRequest, response: Sequence[bytes]) -> list[tuple[Any, int]]:
    """Each Range, Put and DeleteRange that ran, with the size of its ResponseOp. `response`: its parts, in order."""
    return list(_operations(request, PartReader(response), sum(map(len, response))))


def _operations(request: rpc_pb2.TxnRequest, reader: PartReader, end: int) -> Iterator[tuple[Any, int]]:
    branch = iter(request.failure)
    while reader.at < end:
        field, value = reader.varint() >> 3, reader.varint()
        if field == _SUCCEEDED:  # the only field without a length. It precedes the responses, and only if it is true
            branch = iter(request.success)
            continue
        after = reader.at + value
        if field == _RESPONSES:
            operation = next(branch)
            kind = operation.WhichOneof("request")
            if kind == "request_txn":
                reader.varint(), reader.varint()  # the tag and length of the nested response
                yield from _operations(operation.request_txn, reader, after)
            elif kind is not None:
                yield getattr(operation, kind), value
        reader.at = after


class PartReader:
    """Reads forwards through a message that is in parts."""

    __slots__ = ("_part", "_part_at", "_parts", "at")

    def __init__(self, parts: Sequence[bytes]) -> None:
        self.at = self._part_at = 0
        self._parts = iter(parts)
        self._part = b""

    def varint(self) -> int:
        value = shift = 0
        while True:
            while self.at - self._part_at >= len(self._part):
                self._part_at += len(self._part)
                self._part = next(self._parts)
            byte = self._part[self.at - self._part_at]
            self.at += 1
            value |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                return value

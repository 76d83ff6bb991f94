"""Counts requests by prefix and by client while an Inspect.Requests call is sampling.

`tallies` is nearly always empty, and then a call costs only one check of that list.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeVar

from raftkv.api.forwarded_call import ForwardedCall, ObservedCall, ObservedReceiver
from raftkv.pb import rpc_pb2
from raftkv.pb.responses import has_succeeded
from raftkv.state.mvcc.usage import prefix_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from google.protobuf.message import Message

    from raftkv.rpc.service import Call, Release, StreamHandler, StreamReceiver

MAX_NAMES: Final = 20_000
"""Distinct prefixes and clients per tally. The rest are counted together, under an empty name."""
HEAD_BYTES: Final = 64
"""Enough of a response to hold its header and a transaction's `succeeded` field."""

K = TypeVar("K")


class Count:
    """The requests for one prefix, or of one client."""

    __slots__ = ("others", "ports", "read_bytes", "reads", "writes", "written_bytes")

    def __init__(self) -> None:
        self.reads = self.writes = self.others = self.read_bytes = self.written_bytes = 0
        self.ports: set[str] = set()

    @property
    def total(self) -> int:
        return self.reads + self.writes + self.others


Who = tuple[str, str, str]
"""Host, user, certificate."""


class Tally:
    def __init__(self, depth: int) -> None:
        self._depth = depth
        self.prefixes: dict[bytes, Count] = {}
        self.clients: dict[Who, Count] = {}

    def add(self, call: Call, request: Any, response: bytes, response_bytes: int) -> None:
        """`response`: at least its first HEAD_BYTES."""
        host, _, port = call.peer.rpartition(":")
        identity = call.identity
        who = host, "" if identity is None else identity.user, call.tls_common_name or ""
        client = _count(self.clients, who, ("", "", ""))
        if len(client.ports) < MAX_NAMES:
            client.ports.add(port)
        if isinstance(request, rpc_pb2.TxnRequest):
            operations = list(_operations(request.success if has_succeeded(response) else request.failure))
        elif isinstance(request, _READS + _WRITES):
            operations = [request]
        else:
            client.others += 1
            return
        written = [each for each in operations if isinstance(each, _WRITES)]
        if written:
            client.writes += 1
        else:
            client.reads += 1
        client.read_bytes += response_bytes
        for each in operations:
            count = _count(self.prefixes, prefix_of(each.key, 0, self._depth), b"")
            if isinstance(each, _WRITES):
                size = len(each.key) + (len(each.value) if isinstance(each, rpc_pb2.PutRequest) else 0)
                count.writes += 1
                count.written_bytes += size
                client.written_bytes += size
            else:
                count.reads += 1
                count.read_bytes += response_bytes // (len(operations) - len(written))


_READS: Final = (rpc_pb2.RangeRequest,)
_WRITES: Final = (rpc_pb2.PutRequest, rpc_pb2.DeleteRangeRequest)


def _count(counts: dict[K, Count], name: K, rest: K) -> Count:
    found = counts.get(name)
    if found is None:
        found = counts.setdefault(name if len(counts) < MAX_NAMES else rest, Count())
    return found


def _operations(operations: Iterable[rpc_pb2.RequestOp]) -> Iterable[Any]:
    """Includes nested transactions, by their success branch: which one ran is buried in the response."""
    for each in operations:
        kind = each.WhichOneof("request")
        if kind == "request_txn":
            yield from _operations(each.request_txn.success)
        elif kind is not None:
            yield getattr(each, kind)


class Traffic:
    def __init__(self) -> None:
        self.tallies: Final[list[Tally]] = []

    def counted(self, call: Call, request: Message) -> Call:
        """A call that counts its response."""
        return _CountedCall(self.tallies, call, request)

    def counted_stream(
        self, call: Call, open_stream: StreamHandler, parse: Callable[[bytes], Message]
    ) -> StreamReceiver:
        """The receiver of a stream with one request, whose responses are counted."""
        stream = _CountedStream(self.tallies, call, parse)
        return ObservedReceiver(stream, open_stream(stream))


class _CountedCall(ForwardedCall):
    __slots__ = ("_request", "_tallies")

    def __init__(self, tallies: list[Tally], call: Call, request: Message) -> None:
        super().__init__(call)
        self._tallies = tallies
        self._request = request

    def reply(self, message: bytes) -> None:
        self._count(message, len(message))
        super().reply(message)

    def reply_in_parts(self, parts: list[bytes], release: Release) -> None:
        # The first part may hold the header alone.
        self._count(b"".join(part[:HEAD_BYTES] for part in parts[:2]), sum(map(len, parts)))
        super().reply_in_parts(parts, release)

    def _count(self, response: bytes, size: int) -> None:
        for tally in self._tallies:
            tally.add(self, self._request, response, size)


class _CountedStream(ObservedCall):
    __slots__ = ("_parse", "_sent_bytes", "_tallies")

    def __init__(self, tallies: list[Tally], call: Call, parse: Callable[[bytes], Message]) -> None:
        super().__init__(call)
        self._tallies = tallies
        self._parse = parse
        self._sent_bytes = 0

    def send(self, message: bytes) -> bool:
        self._sent_bytes += len(message)
        return super().send(message)

    def send_counted(self, message: bytes, release: Release) -> bool:
        self._sent_bytes += len(message)
        return super().send_counted(message, release)

    def finish(self) -> None:
        for tally in self._tallies:
            tally.add(self, self._parse(self.message), b"", self._sent_bytes)
        super().finish()

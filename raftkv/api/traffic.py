"""Counts requests, watch events and their bytes by prefix and by client while an Inspect.Requests call is sampling.

`tallies` is nearly always empty, and then a call or a message costs only one check of that list.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeAlias

from raftkv.api.forwarded_call import ForwardedCall, ObservedCall, ObservedReceiver
from raftkv.api.txn_outline import operations_of
from raftkv.pb import election_pb2, rpc_pb2
from raftkv.prefix_tree import MAX_DEPTH, prefix_of
from raftkv.state.mvcc.watch.range_index import prefix_end

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from google.protobuf.message import Message

    from raftkv.rpc.service import Call, Release, StreamHandler, StreamReceiver
    from raftkv.state.mvcc.watch.range_index import Interval

MAX_NAMES: Final = 20_000
"""Distinct clients, and distinct prefixes, per tally. Further prefixes are counted in their parents."""
MAX_PREFIX_BYTES: Final = 1024
"""A longer prefix is counted in its parent."""

COUNTERS: Final = ("writes", "reads", "events", "others", "written_bytes", "read_bytes")
WRITES, READS, EVENTS, OTHERS, WRITTEN_BYTES, READ_BYTES = range(len(COUNTERS))
MESSAGES: Final = slice(WRITTEN_BYTES)
BYTES: Final = slice(WRITTEN_BYTES, None)

Who: TypeAlias = tuple[str, str, str]
"""Host, user, certificate."""
OTHER_CLIENTS: Final[Who] = ("(other clients)", "", "")


class Tally:
    """The COUNTERS of each prefix and client. A prefix does not include the prefixes below it."""

    def __init__(self, depth: int) -> None:
        self._depth = min(depth, MAX_DEPTH)
        self.prefixes: dict[bytes, list[int]] = {b"": [0] * len(COUNTERS)}
        self.clients: dict[Who, list[int]] = {}
        self.ports: dict[Who, set[str]] = {}
        self._names_left = [MAX_NAMES // self._depth] * self._depth
        """By level, so that a flood of user ids leaves room for the prefixes above them."""

    def client(self, call: Call) -> list[int]:
        host, _, port = call.peer.rpartition(":")
        identity = call.identity
        who = host, "" if identity is None else identity.user, call.tls_common_name or ""
        if who not in self.clients and len(self.clients) >= MAX_NAMES:
            who = OTHER_CLIENTS
        elif len(ports := self.ports.setdefault(who, set())) < MAX_NAMES:
            ports.add(port)
        return self.clients.setdefault(who, [0] * len(COUNTERS))

    def prefix(self, keys: Interval) -> list[int]:
        """The counters of the longest prefix that contains all these keys."""
        start, end = keys[0][:MAX_PREFIX_BYTES], keys[1]
        name = b""
        for level in range(self._depth):
            below = prefix_of(start, len(name), 1)
            if below == name or end is None or end > (prefix_end(below) or end):
                break
            if below not in self.prefixes:
                if not self._names_left[level]:
                    break
                self._names_left[level] -= 1
                self.prefixes[below] = [0] * len(COUNTERS)
            name = below
        return self.prefixes[name]


class Traffic:
    def __init__(self) -> None:
        self.tallies: Final[list[Tally]] = []

    def counted(self, call: Call, request: Message) -> Call:
        """A call that counts its response."""
        return _CountedCall(self, call, request)

    def counted_stream(
        self, call: Call, open_stream: StreamHandler, parse: Callable[[bytes], Message]
    ) -> StreamReceiver:
        """The receiver of a stream with one request. Its responses are counted as they are sent, because it may be
        open for longer than a sample takes."""
        stream = _CountedStream(self, call, parse)
        return ObservedReceiver(stream, open_stream(stream))

    def count(self, call: Call, keys: Interval | None, counter: int, number: int, sent_bytes: int) -> None:
        """Counts a message to the client, and adds `number` to `counter`. `keys`: None if it concerns no keys."""
        for tally in self.tallies:
            for counts in (tally.client(call),) if keys is None else (tally.client(call), tally.prefix(keys)):
                counts[counter] += number
                counts[READ_BYTES] += sent_bytes

    def count_response(self, call: Call, request: Any, response: Sequence[bytes]) -> None:
        """Counts a unary call. A transaction is one request of its client, and each operation one of its prefix."""
        size_bytes = sum(map(len, response))
        if isinstance(request, rpc_pb2.TxnRequest):
            operations = operations_of(request, response)
        elif isinstance(request, rpc_pb2.RangeRequest | rpc_pb2.PutRequest | rpc_pb2.DeleteRangeRequest):
            operations = [(request, size_bytes)]
        else:
            self.count(call, None, OTHERS, 1, size_bytes)
            return
        found = [(_keys_of(each), _written_bytes(each), sent_bytes) for each, sent_bytes in operations]
        total_written = sum(written for _, written, _ in found)
        for tally in self.tallies:
            _add(tally.client(call), total_written, size_bytes)
            for keys, written, sent_bytes in found:
                _add(tally.prefix(keys), written, sent_bytes)


def _add(counts: list[int], written_bytes: int, sent_bytes: int) -> None:
    counts[WRITES if written_bytes else READS] += 1  # every write has a key
    counts[WRITTEN_BYTES] += written_bytes
    counts[READ_BYTES] += sent_bytes


def _keys_of(operation: Any) -> Interval:
    key, end = operation.key, b"" if isinstance(operation, rpc_pb2.PutRequest) else operation.range_end
    return key, None if end == b"\0" else end or key


def _written_bytes(operation: Any) -> int:
    if isinstance(operation, rpc_pb2.RangeRequest):
        return 0
    return len(operation.key) + (len(operation.value) if isinstance(operation, rpc_pb2.PutRequest) else 0)


class _CountedCall(ForwardedCall):
    __slots__ = ("_request", "_traffic")

    def __init__(self, traffic: Traffic, call: Call, request: Message) -> None:
        super().__init__(call)
        self._traffic = traffic
        self._request = request

    def reply(self, message: bytes) -> None:
        self._traffic.count_response(self, self._request, (message,))
        super().reply(message)

    def reply_in_parts(self, parts: list[bytes], release: Release) -> None:
        self._traffic.count_response(self, self._request, parts)
        super().reply_in_parts(parts, release)


class _CountedStream(ObservedCall):
    __slots__ = ("_has_sent", "_parse", "_traffic")

    def __init__(self, traffic: Traffic, call: Call, parse: Callable[[bytes], Message]) -> None:
        super().__init__(call)
        self._traffic = traffic
        self._parse = parse
        self._has_sent = False

    def send(self, message: bytes) -> bool:
        self._count(len(message))
        return super().send(message)

    def send_counted(self, message: bytes, release: Release) -> bool:
        self._count(len(message))
        return super().send_counted(message, release)

    def _count(self, size_bytes: int) -> None:
        is_first, self._has_sent = not self._has_sent, True
        if not self._traffic.tallies:
            return
        request = self._parse(self.message)
        if isinstance(request, rpc_pb2.RangeRequest):
            self._traffic.count(self, _keys_of(request), READS, is_first, size_bytes)
        elif isinstance(request, election_pb2.LeaderRequest):
            self._traffic.count(self, (request.name + b"/", request.name + b"0"), EVENTS, 1, size_bytes)
        else:
            self._traffic.count(self, None, OTHERS, is_first, size_bytes)

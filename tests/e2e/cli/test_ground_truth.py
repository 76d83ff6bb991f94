"""The numbers behind `raftkv top`, `raftkv du` and the console equal what a client has really sent and received."""

from __future__ import annotations

import json
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from queue import SimpleQueue
from typing import Any
from urllib.request import urlopen

import grpc
import pytest
from google.protobuf.json_format import MessageToJson, Parse

from raftkv.api.traffic import COUNTERS
from raftkv.client import Client, Op
from raftkv.pb import election_pb2, inspect_pb2, kv_pb2
from raftkv.pb import rpc_pb2 as pb
from tests.support.cli import Run
from tests.support.endpoints import open_channel
from tests.support.processes import Server, clean_environment
from tests.support.terminal import on_terminal

pytestmark = pytest.mark.slow

TIMEOUT_S = 60
CLIENT = None
"""The name of the client's row in the ledger."""


class Ledger:
    """A client that measures the bytes of every response."""

    def __init__(self, member: Server, channel: grpc.Channel) -> None:
        self.rows: dict[bytes | None, Counter[str]] = defaultdict(Counter)
        self.channel, self._url = channel, member.client_url

    def note(self, *names: bytes | None, **counts: int) -> None:
        for name in names:
            self.rows[name].update(counts)

    def call(self, method: str, request: Any) -> bytes:
        return self.channel.unary_unary(f"/etcdserverpb.{method}")(request.SerializeToString(), timeout=TIMEOUT_S)

    def put(self, prefix: bytes, key: bytes, value: bytes = b"v", **more: Any) -> None:
        response = self.call("KV/Put", pb.PutRequest(key=key, value=value, **more))
        self.note(prefix, CLIENT, writes=1, written_bytes=len(key + value), read_bytes=len(response))

    def range(self, prefix: bytes, key: bytes, end: bytes = b"") -> None:
        response = self.call("KV/Range", pb.RangeRequest(key=key, range_end=end))
        self.note(prefix, CLIENT, reads=1, read_bytes=len(response))

    def other(self, response: bytes) -> None:
        self.note(CLIENT, others=1, read_bytes=len(response))

    def gateway(self, path: str, request: Any, response: Any) -> int:
        """The size of the response as protobuf."""
        with urlopen(f"{self._url}/v3/{path}", MessageToJson(request).encode(), TIMEOUT_S) as found:
            return Parse(found.read(), response).ByteSize()

    def stream(self, method: str) -> tuple[SimpleQueue[Any], Iterator[bytes]]:
        requests: SimpleQueue[Any] = SimpleQueue()
        call = self.channel.stream_stream(f"/{method}", lambda message: message.SerializeToString())
        return requests, call(iter(requests.get, None))


def put(key: bytes, value: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value))


def get(key: bytes, end: bytes = b"") -> pb.RequestOp:
    return pb.RequestOp(request_range=pb.RangeRequest(key=key, range_end=end))


def keys_and_ranges(ledger: Ledger) -> None:
    for _ in range(2):
        ledger.put(b"put/a/", b"put/a/1", bytes(300), prev_kv=True)
    ledger.put(b"put/a/", b"put/a/b/c")
    ledger.put(b"", b"flat")
    ledger.range(b"put/a/", b"put/a/1")
    ledger.range(b"put/", b"put/a/1\0", b"put0")  # the second page of a list
    ledger.range(b"", b"put/a/", b"\0")
    ledger.range(b"big/", b"big/", b"big0")
    deleted = ledger.call("KV/DeleteRange", pb.DeleteRangeRequest(key=b"put/", range_end=b"put0", prev_kv=True))
    ledger.note(b"put/", CLIENT, writes=1, written_bytes=4, read_bytes=len(deleted))
    request = pb.RangeRequest(key=b"big/", range_end=b"big0").SerializeToString()
    chunks = list(ledger.channel.unary_stream("/etcdserverpb.KV/RangeStream")(request, timeout=TIMEOUT_S))
    assert len(chunks) > 1
    ledger.note(b"big/", CLIENT, reads=1, read_bytes=sum(map(len, chunks)))
    with pytest.raises(grpc.RpcError, match="lease not found"):
        ledger.put(b"failed/", b"failed/1", lease=404)


def transactions(ledger: Ledger) -> None:
    never = [pb.Compare(key=b"missing", target="VERSION", result="GREATER")]
    inner = pb.TxnRequest(compare=never, success=[put(b"wrong/1", b"")], failure=[put(b"txn/1", b"12345")])
    response = ledger.call("KV/Txn", pb.TxnRequest(success=[pb.RequestOp(request_txn=inner), get(b"big/0")]))
    nested, large = pb.TxnResponse.FromString(response).responses
    ledger.note(CLIENT, writes=1, written_bytes=10, read_bytes=len(response))
    ledger.note(b"txn/", writes=1, written_bytes=10, read_bytes=nested.response_txn.responses[0].ByteSize())
    ledger.note(b"big/", reads=1, read_bytes=large.ByteSize())

    request = pb.TxnRequest(compare=never, success=[get(b"wrong/1")], failure=[get(b"big/", b"big0"), get(b"txn/1")])
    response = ledger.call("KV/Txn", request)
    ledger.note(CLIENT, reads=1, read_bytes=len(response))
    for prefix, each in zip((b"big/", b"txn/"), pb.TxnResponse.FromString(response).responses, strict=True):
        ledger.note(prefix, reads=1, read_bytes=each.ByteSize())


def gateway(ledger: Ledger) -> None:
    size = ledger.gateway("kv/put", pb.PutRequest(key=b"json/1", value=b"123"), pb.PutResponse())
    ledger.note(b"json/", CLIENT, writes=1, written_bytes=9, read_bytes=size)
    size = ledger.gateway("kv/range", pb.RangeRequest(key=b"big/1"), pb.RangeResponse())
    ledger.note(b"big/", CLIENT, reads=1, read_bytes=size)


def sample(member: Server, seconds: float) -> tuple[Ledger, inspect_pb2.RequestsResponse]:
    with open_channel(member.endpoint, [("grpc.max_receive_message_length", -1)]) as channel:
        # These streams are older than the sample.
        ledger = Ledger(member, channel)
        lease = pb.LeaseGrantResponse.FromString(ledger.call("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=600))).ID
        renewals, renewed = ledger.stream("etcdserverpb.Lease/LeaseKeepAlive")
        watches, events = ledger.stream("etcdserverpb.Watch/Watch")
        watches.put(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"watch/", range_end=b"watch0")))
        next(events)
        ledger.call("KV/Put", pb.PutRequest(key=b"election/1"))
        observe = channel.unary_stream("/v3electionpb.Election/Observe")
        leaders = observe(election_pb2.LeaderRequest(name=b"election").SerializeToString())
        next(leaders)

        request = inspect_pb2.RequestsRequest(seconds=seconds, depth=2).SerializeToString()
        sampling = channel.unary_unary("/raftkvpb.Inspect/Requests").future(request, timeout=seconds + TIMEOUT_S)
        ledger.put(b"first/", b"first/1")
        keys_and_ranges(ledger)
        transactions(ledger)
        gateway(ledger)
        for key in (b"watch/a/1", b"watch/a/2"):
            ledger.put(b"watch/a/", key, bytes(100), lease=lease)
            ledger.note(b"watch/", CLIENT, events=1, read_bytes=len(next(events)))
            renewals.put(pb.LeaseKeepAliveRequest(ID=lease))
            ledger.other(next(renewed))
        ledger.other(ledger.call("Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=lease, keys=True)))
        ledger.other(ledger.call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease)))
        ledger.note(b"watch/", CLIENT, events=2, read_bytes=len(next(events)))
        watches.put(pb.WatchRequest(cancel_request=pb.WatchCancelRequest()))
        ledger.other(next(events))
        ledger.put(b"election/", b"election/1")
        ledger.note(b"election/", CLIENT, events=1, read_bytes=len(next(leaders)))
        snapshot = channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")(b"", timeout=TIMEOUT_S)
        ledger.other(b"".join(snapshot))
        ledger.put(b"last/", b"last/1")
        found = inspect_pb2.RequestsResponse.FromString(sampling.result())
        renewals.put(None)
        watches.put(None)
        return ledger, found


def test_every_kind_of_traffic_is_counted_exactly(member: Server) -> None:
    with Client(member.endpoint, timeout=TIMEOUT_S) as client:
        for number in range(5):
            client.put(f"big/{number}", bytes(600_000))
    for seconds in (1.5, 4, 15, 60):  # until a sample has covered all requests
        ledger, found = sample(member, seconds)
        if {b"first/", b"last/"} <= {each.prefix for each in found.prefixes}:
            break

    def counts(row: Any) -> Counter[str]:
        return +Counter({name: getattr(row, name, 0) for name in COUNTERS})

    [only] = found.clients
    assert {each.prefix: counts(each) for each in found.prefixes} | {CLIENT: counts(only)} == ledger.rows
    assert (only.address, only.connections) == ("127.0.0.1", 3)


def test_du_rolls_up_small_prefixes_and_matches_the_history(run: Run, member: Server) -> None:
    with Client(member.endpoint, timeout=TIMEOUT_S) as client:
        first = client.put("du/config/app/x", "y" * 9000).revision
        for start in range(0, 600, 100):
            puts = (Op.put(f"du/users/{start + number}/profile", "x" * 500) for number in range(100))
            client.txn().then(*puts).commit()
        client.put("du/users/7/profile", "x" * 50_000)
        last = client.delete(prefix="du/users/8").revision
    history: list[kv_pb2.Event] = []
    with open_channel(member.endpoint, []) as channel:
        watches, responses = Ledger(member, channel).stream("etcdserverpb.Watch/Watch")
        create = pb.WatchCreateRequest(key=b"du/", range_end=b"du0", start_revision=first)
        watches.put(pb.WatchRequest(create_request=create))
        watches.put(None)
        while not history or history[-1].kv.mod_revision < last:
            history += pb.WatchResponse.FromString(next(responses)).events

    found = json.loads(run("du", "du/", "--limit=25", "-o", "json").stdout)
    rows = {row.pop("prefix").encode(): Counter(row) for row in found["prefixes"]}
    assert list(rows) == [b"du/users/", b"du/users/7/", b"du/config/app/"]
    wanted: dict[bytes, Counter[str]] = defaultdict(Counter)
    for event in history:
        keys = -1 if event.type == kv_pb2.Event.DELETE else int(event.kv.version == 1)
        name = max(filter(event.kv.key.startswith, rows), key=len)
        wanted[name].update(keys=keys, revisions=1, bytes=event.ByteSize())
    assert (rows, found["rolled_up"]) == (wanted, 599)
    assert len(run("du", "du/").stdout.splitlines()) == 602, "a script gets every prefix"

    argv = [sys.executable, "-m", "raftkv", "du", "du/", f"--endpoints={member.endpoint}"]
    seen = on_terminal(argv, environ=clean_environment()).text
    print(seen)
    assert "599 smaller prefixes are counted in their parents" in seen
    [users] = (line for line in seen.splitlines() if "du/users/ " in line)
    assert " 589 " in users, "on a terminal it includes du/users/7/"

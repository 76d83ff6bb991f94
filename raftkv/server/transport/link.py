"""The link to one peer: a connection for small Raft messages and unary calls, and one for entries (`bulk`).

A link connects, closes a connection that no longer responds, and reconnects, as long as the peer is a member. Messages
sent while there is no connection are dropped, and the sender is notified. It also measures round-trip times.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import statistics
import time
from collections import deque
from contextlib import contextmanager
from time import perf_counter
from typing import TYPE_CHECKING, Any, Final, Protocol

from google.protobuf.message import DecodeError

from raftkv.config.urls import Url
from raftkv.observability.health.conditions import TOO_OLD, WITHOUT_DATA
from raftkv.observability.metrics.tables import new_histogram
from raftkv.pb import peer_pb2
from raftkv.raft.types import MessageType
from raftkv.rpc.causes import TEXT_NOT_SENT
from raftkv.rpc.channel import Channel, ChannelState, settle_call
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.limits import Limits
from raftkv.server.transport.addresses import Addresses
from raftkv.server.transport.bulk import PROBE_INTERVAL_S, SILENT_PROBES, BulkConnection
from raftkv.server.transport.protocol import (
    HANDSHAKE,
    HOW_TO_UPGRADE,
    MESSAGES,
    PROBE,
    TEXT_NO_DATA,
    rejection_in,
    seal,
    too_old,
)

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from raftkv.raft.types import Message
    from raftkv.rpc.grpc.client_call import OnDone, StreamCall
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.transport.protocol import Identity

_log = logging.getLogger(__name__)

MIB: Final = 1 << 20
MAX_QUEUED_BYTES: Final = 64 * MIB
"""Messages that wait for a peer that reads slowly. More are dropped; Raft sends them again. The core has less than this
in flight to one follower (`Config.max_inflight_bytes`)."""
CONNECT_TIMEOUT_S: Final = 2.0
BACKOFF_FIRST_S: Final = 0.05
BACKOFF_MAX_S: Final = 0.25
"""Short, because a member that starts without data learns of its cluster from these calls."""
PROBE_TIMEOUT_S: Final = SILENT_PROBES * PROBE_INTERVAL_S
RTT_SAMPLES: Final = 16
REPORT_EVERY_S: Final = 30.0
"""How often a peer that cannot be reached is logged."""
REJECTED_RETRY_S: Final = 1.0
"""After a rejection: the other member may not know this one yet."""

PEER_LIMITS: Final = Limits(recv_window_bytes=8 * MIB, stream_high_bytes=8 * MIB, keepalive_interval_s=0.0)
"""Windows that hold a batch of entries, for networks with long round trips. Probes replace keepalive pings."""

_BULK: Final = frozenset({MessageType.APP, MessageType.PROP, MessageType.SNAP, MessageType.TIMEOUT_NOW})


def is_bulk(message: Message) -> bool:
    """Whether the message takes the bulk connection: it may carry entries, or must not overtake them. A follower would
    reject an empty append that came early, and after an early TIMEOUT_NOW it would campaign with a short log."""
    return message.type in _BULK


def peer_channel(
    loop: asyncio.AbstractEventLoop,
    url: str,
    connect_timeout_s: float = CONNECT_TIMEOUT_S,
    *,
    tls: Tls | None = None,
    allow_stale: bool = True,
) -> Channel:
    """A connection to the member that listens at this peer URL. `tls`: for https; None: the CAs of this system.
    `allow_stale`: see `Channel`. A call with `Identity.metadata` fails unless it reaches the member that it names.

    Raises ValueError for an invalid URL: a member of another version may have written it into the member list.
    """
    target = Url.parse(url)
    return Channel(
        loop,
        target.host,
        target.port,
        path=target.path,
        tls=None if not target.is_tls else tls or _system_tls(),
        allow_stale=allow_stale,
        user_agent="raftkv-peer",
        limits=PEER_LIMITS,
        connect_timeout_s=connect_timeout_s,
        backoff_first_s=BACKOFF_FIRST_S,
        backoff_max_s=BACKOFF_MAX_S,
    )


@contextmanager
def calling(
    url: str, tls: Tls | None, timeout_s: float = CONNECT_TIMEOUT_S, *, allow_stale: bool = True
) -> Iterator[Channel]:
    """A `peer_channel` for a few calls. Every failure is an RpcError, also a response that cannot be parsed, and a URL
    that cannot be dialed, which `member add` accepts as in etcd."""
    try:
        channel = peer_channel(asyncio.get_running_loop(), url, timeout_s, tls=tls, allow_stale=allow_stale)
    except ValueError as failure:
        raise RpcError(Code.INVALID_ARGUMENT, str(failure)) from None
    try:
        yield channel
    except DecodeError:
        raise RpcError(Code.INTERNAL, "the server at this URL is not a raftkv member") from None
    finally:
        channel.close()


@functools.cache
def _system_tls() -> Tls:
    from raftkv.rpc.tls.contexts import client_tls
    from raftkv.rpc.tls.settings import TlsSettings

    return client_tls(TlsSettings())


class LinkOwner(Protocol):
    """Receives the events of a link. All calls are made on the event loop."""

    def accepts(self, peer_id: int, data_id: int) -> bool:
        """Whether the peer still has the data directory with which it joined. It has just sent the directory's id."""

    def on_link_up(self, peer_id: int) -> None: ...

    def on_link_down(self, peer_id: int) -> None:
        """Messages may have been lost."""

    def on_rejected(self, peer_id: int, rejection: RpcError) -> None:
        """The peer has rejected this member."""


class Link:
    """Call `on_tick` several times a second, and finally `close`."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        identity: Identity,
        peer_id: int,
        urls: Sequence[str],
        own_urls: Sequence[str],
        owner: LinkOwner,
        tls: Tls | None = None,
    ) -> None:
        """`tls`: for peer URLs that are https, see `peer_channel`."""
        self.peer_id: Final = peer_id
        self._addresses = Addresses(urls)
        self.up_since_s: float | None = None
        """Loop time; None while there is no working connection."""
        self.rtt_s: float | None = None
        """The last round trip; None before the first."""
        self.round_trips = new_histogram("etcd_network_peer_round_trip_time_seconds")
        self._recent_rtt_s: deque[float] = deque(maxlen=RTT_SAMPLES)
        self.version = ""
        """The version that the peer reports."""
        self.is_history_expendable = False
        self.console_url: str | None = None
        """Empty if the peer has no console. None until it has responded once."""
        self.clock_ahead_s: float | None = None
        """By how much the peer's clock is ahead of this member's. None until it has responded once."""
        self.leader_priority = 0
        """The peer's --leader-priority."""
        self.can_lead = False
        """The peer reports that it is healthy enough to take over. False while it is disconnected."""
        self.can_apply = False
        """The peer does not report that it applies no entries. False while it is disconnected."""
        self.last_index = 0
        """The end of the peer's Raft log, as of its last response."""
        self.not_serving: Mapping[str, str] = {}
        """Why the peer reports that it does not serve: reasons by the names of its conditions."""
        self.pins = False
        """The peer reports that an operator chose the current leader. False while it is disconnected."""
        self.reaches: tuple[int, ...] | None = None
        """The members with which the peer has mutual links. None while unknown."""
        self.says_it_leads: bool | None = None
        """None until the peer has responded on this connection."""
        self.refused_s = float("-inf")
        """When a connection attempt last found nobody listening (loop time). See `Channel.refused`."""
        self.sent_bytes = 0
        self.lost = 0
        """Messages dropped."""
        self.disconnects = 0
        self.lost_time_s = 0.0
        """When the last of them happened (Unix time), which may be long before it was noticed."""
        self._heard_time_s = 0.0
        self._loop = loop
        self._own_id = identity.member_id
        self._metadata: Final = identity.metadata(peer_id, own_urls)
        self._owner = owner
        self._tls = tls
        self._channel: Channel | None = None
        self._url_in_use = ""
        """The URL of `_channel`."""
        self._data_id = 0
        """The peer's data directory ID, as sent in its handshake."""
        self._stream: StreamCall | None = None
        self._bulk: Final = BulkConnection(
            loop,
            peer_id,
            self._metadata,
            lambda: peer_channel(loop, self.url, tls=tls),
            lambda: owner.on_link_down(peer_id),
        )
        self._is_reached = False
        """The peer reports that its link to this member is connected."""
        self._closed = False
        self._probing = False
        self._next_probe_s = 0.0
        self._next_report_s = 0.0
        self._next_try_s = 0.0
        self._down_since_s = loop.time()

    @property
    def up(self) -> bool:
        return self.up_since_s is not None

    @property
    def connected_since_s(self) -> float | None:
        """Since when messages of any size have passed (loop time). None while they do not, even if the link is up."""
        return self._bulk.up_since_s

    @property
    def is_connected(self) -> bool:
        return self._bulk.up_since_s is not None

    @property
    def is_mutual(self) -> bool:
        """The link is connected, and the peer reports that its link to this member is too."""
        return self._is_reached and self.is_connected

    @property
    def fault(self) -> str | None:
        """Why writes may fail although the link is connected."""
        return "unstable" if self._bulk.is_unstable else "congested" if self._bulk.is_congested else None

    @property
    def min_rtt_s(self) -> float:
        """The shortest of the last round trips: the network latency without the peer's load. 0 before the first."""
        return min(self._recent_rtt_s, default=0.0)

    @property
    def median_rtt_s(self) -> float:
        """The median of the last round trips, which a pause of either member does not move. 0 before the first."""
        return statistics.median_low(self._recent_rtt_s or (0.0,))

    @property
    def url(self) -> str:
        """The peer URL in use, or to be tried next."""
        return self._url_in_use or self._addresses.current

    # --- sending ------------------------------------------------------------------------------------------------------

    def send(self, message: Message) -> bool:
        """Hand a message to its connection. False: it was dropped."""
        stream = self._bulk.stream
        if stream is None or not is_bulk(message):
            stream = self._stream
        if stream is None or self.up_since_s is None or stream.queued_bytes > MAX_QUEUED_BYTES:
            self.lost += 1
            return False
        data = seal(message)
        self.sent_bytes += len(data)
        stream.send(data)
        return True

    def flush(self) -> None:
        """Write queued messages to the socket now, so that the other member's disk starts before this one's."""
        if self._channel is not None:
            self._channel.flush()
        self._bulk.flush()

    def call(self, path: bytes, request: bytes, on_done: OnDone, ctx: Any, timeout_s: float) -> None:
        """Make a unary call on the first connection; `on_done(ctx, code, text, response)` is called once, later."""
        if self._channel is None:
            self._loop.call_soon(on_done, ctx, Code.UNAVAILABLE, TEXT_NOT_SENT, b"")
        else:
            self._channel.unary(path, request, on_done, ctx, timeout_s, self._metadata)

    def notify(self, path: bytes, request: bytes) -> None:
        """Make a unary call whose result does not matter. It may be large, so it takes the bulk connection."""
        self._bulk.notify(path, request)

    async def request(self, path: bytes, message: bytes, timeout_s: float) -> bytes:
        """Like `call`, as a coroutine. Raises RpcError."""
        future: asyncio.Future[bytes] = self._loop.create_future()
        self.call(path, message, settle_call, future, timeout_s)
        return await future

    # --- the connection -----------------------------------------------------------------------------------------------

    def on_tick(self, now: float) -> None:
        if self._closed:
            return
        if self._stream is None:
            if now >= self._next_try_s:
                self._open(now)
        elif now >= self._next_probe_s and not self._probing:
            self._next_probe_s = now + PROBE_INTERVAL_S
            self._probe()

    def connect_now(self) -> None:
        """The member is known to be running, so connect now instead of waiting for the next attempt. Messages are lost
        until then, and one may be a vote for a member that has just started."""
        if self._closed or self._stream is not None:
            return
        if self._channel is not None and self._channel.state is ChannelState.BACKING_OFF:
            self._drop_connection()
        self._open(self._loop.time())

    def ask_for_leader(self) -> None:
        """Find out `says_it_leads` now instead of at the next regular probe."""
        if self.up and self.says_it_leads is None and not self._probing:
            self._probe()

    def set_urls(self, urls: Sequence[str]) -> None:
        """The member has new URLs in the member list: it has moved, or will. A working connection is kept until the
        member closes it."""
        if self._addresses.relist(urls) and not self.up:
            self._drop_connection()

    def try_also(self, urls: Sequence[str]) -> None:
        """The member has just connected to this one, and advertises these URLs."""
        if not self.up:
            self._addresses.add(urls)

    def check(self) -> None:
        """The member list has changed, and may show that the peer has lost its data."""
        if self.up and not self._owner.accepts(self.peer_id, self._data_id):
            self._reject()

    def close(self) -> None:
        self._closed = True
        self._drop_connection()

    def _open(self, now: float) -> None:
        channel = self._channel
        if channel is None:
            url = self._addresses.current
            try:
                channel = self._channel = peer_channel(self._loop, url, tls=self._tls)
            except ValueError:  # written by a newer version that supports more kinds of URLs
                self._addresses.try_next(url)
                self._report_unreachable(now)
                return
            self._url_in_use = url
        if channel.state is ChannelState.BACKING_OFF:
            self._report_unreachable(now)
            if len(self._addresses.all) > 1:
                self._try_another()
            return
        self._stream = channel.stream(MESSAGES, self, self._metadata)

    def _try_another(self) -> None:
        """Drop the connection. The next attempt takes the member's next URL, and looks up its name again."""
        self._addresses.try_next(self.url)
        self._drop_connection()

    def _report_unreachable(self, now: float) -> None:
        if now < self._next_report_s:
            return
        self._next_report_s = now + REPORT_EVERY_S
        since_s = round(now - self._down_since_s)
        fields = {"peer": f"{self.peer_id:x}", "urls": list(self._addresses.all), "for_s": since_s}
        if self._channel is not None:
            fields["reason"] = self._channel.failure
        _log.warning("peer is unreachable", extra={"kv": fields})

    def _drop_connection(self) -> None:
        channel, self._channel = self._channel, None
        self._url_in_use = ""
        if channel is not None:
            channel.close()  # closes the stream: `on_closed`

    # --- events of the stream -----------------------------------------------------------------------------------------

    def on_message(self, handshake: bytes) -> None:
        """The handshake: the peer accepts messages. It sends nothing else on this stream."""
        if self.up_since_s is None:
            if len(handshake) != HANDSHAKE.size:
                self._reject()
                return
            (self._data_id,) = HANDSHAKE.unpack(handshake)
            if not self._owner.accepts(self.peer_id, self._data_id):
                self._reject()
                return
            self.up_since_s = self._loop.time()
            self._heard_time_s = time.time()
            self.not_serving = {}
            self._addresses.found(self.url)
            self._bulk.open()
            # etcd's wording: startup scripts wait for it.
            _log.info(
                "established TCP streaming connection with remote peer", extra={"kv": {"peer": f"{self.peer_id:x}"}}
            )
            self._owner.on_link_up(self.peer_id)

    def _reject(self) -> None:
        """Leave a party that is not the peer, or does not accept this member."""
        self._next_try_s = self._loop.time() + REJECTED_RETRY_S
        self._try_another()

    def on_writable(self) -> None: ...

    def on_closed(self, code: Code, text: str) -> None:
        self._stream = None
        was_up = self.up
        self._go_down(text)
        if text.startswith(TEXT_NO_DATA):
            self.not_serving = {WITHOUT_DATA: f"it is waiting without data{text.removeprefix(TEXT_NO_DATA)}"}
        if self._closed:
            return
        if self._channel is not None and self._channel.refused:
            self.refused_s = self._loop.time()
        if rejection_in(failure := RpcError(code, text)):
            self._reject()
            self._owner.on_rejected(self.peer_id, failure)
        elif not was_up and self._channel is not None and self._channel.state is ChannelState.READY:
            self._reject()  # some other server, or a member that is repairing its data

    def _go_down(self, reason: str) -> None:
        self._bulk.close()
        was_up, self.up_since_s = self.up, None
        self.says_it_leads = self.reaches = None
        self.can_lead = self.can_apply = self.pins = self._is_reached = False
        self.not_serving = {}
        if was_up and not self._closed:
            self.disconnects += 1
            was_silent = time.time() - self._heard_time_s > 2 * PROBE_INTERVAL_S
            self.lost_time_s = self._heard_time_s if was_silent else time.time()
            self._down_since_s = self._loop.time()
            self._next_report_s = self._down_since_s + REPORT_EVERY_S
            _log.warning("lost connection to peer", extra={"kv": {"peer": f"{self.peer_id:x}", "reason": reason}})
            self._owner.on_link_down(self.peer_id)

    # --- round trips --------------------------------------------------------------------------------------------------

    def _probe(self) -> None:
        self._probing = True
        self._bulk.probe()
        request = peer_pb2.ProbeRequest().SerializeToString()
        # The loop's own clock does not advance within an iteration, and may only count whole milliseconds.
        self.call(PROBE, request, self._on_probed, perf_counter(), PROBE_TIMEOUT_S)

    def _on_probed(self, sent_s: float, code: Code, text: str, response: bytes) -> None:
        self._probing = False
        if code is Code.OK:
            probe = peer_pb2.ProbeResponse.FromString(response)
            self.version = probe.version
            self.is_history_expendable = probe.is_history_expendable
            self.console_url = probe.console_url
            if self.up and (reason := too_old(probe.version)):
                # The stream stays open and unused, so the link is down until that process ends.
                self._go_down(f"{reason}. {HOW_TO_UPGRADE}")
                self.not_serving = {TOO_OLD: reason}
            if self.up:
                self.says_it_leads = probe.leader == self.peer_id
                self.can_lead, self.pins = probe.can_lead, probe.pins_leader
                self.can_apply = not probe.cannot_apply
                self.not_serving = dict(probe.not_serving)
                self.last_index = probe.last_index
                self.reaches = tuple(probe.links.mutual)
                self._is_reached = self._own_id in probe.links.outgoing
                self._bulk.check(probe)
            self.leader_priority = probe.leader_priority
            self.rtt_s = perf_counter() - sent_s
            self._heard_time_s = time.time()
            # The peer read its clock at some point of the round trip, which a pause or a cut can stretch to seconds.
            # So the estimate moves only as far as it must.
            least_s = probe.clock_ms / 1000 - self._heard_time_s
            self.clock_ahead_s = min(max(self.clock_ahead_s or 0.0, least_s), least_s + self.rtt_s)
            self._recent_rtt_s.append(self.rtt_s)
            self.round_trips.observe(self.rtt_s)
        elif code is Code.DEADLINE_EXCEEDED and self._stream is not None:
            fields = {"peer": f"{self.peer_id:x}", "after_s": PROBE_TIMEOUT_S}
            _log.warning("peer is not responding, reconnecting", extra={"kv": fields})
            self._drop_connection()

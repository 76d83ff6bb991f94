"""The second connection of a link. It carries the log entries, so that nothing else waits behind them.

It may be slow for any length of time, as long as bytes arrive; the peer reports that in its responses to probes on the
first connection. If it stalls or breaks, its messages use the first connection until a new one has passed a large
probe. So on a path that drops large packets small writes still work, and a large one stops the heartbeats too, which
makes the followers elect another leader.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from raftkv.pb import peer_pb2
from raftkv.rpc.codes import Code
from raftkv.server.transport.protocol import KEY_BULK, MESSAGES, PROBE

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from raftkv.rpc.channel import Channel
    from raftkv.rpc.grpc.client_call import Metadata, StreamCall

_log = logging.getLogger(__name__)

PROBE_INTERVAL_S: Final = 1.0
SILENT_PROBES: Final = 5
"""Either connection of a link is replaced when nothing has passed on it for this many probe intervals, as in etcd.

Not sooner, because forwarded proposals are lost with it, and TCP doubles its retransmission timeout: an outage of 2 s
can silence a connection for over 4 s. Not later, because that timeout grows to two minutes."""
UNSTABLE_DROPS: Final = 3
STABLE_S: Final = 10.0
"""A link is unstable after a stall, or after that many drops at shorter intervals, until it has held for this long."""
REPORT_EVERY_S: Final = 30.0

_PROBE: Final = peer_pb2.ProbeRequest(padding=bytes(1500)).SerializeToString()
_JUMBO_PROBE: Final = peer_pb2.ProbeRequest(padding=bytes(9000)).SerializeToString()
"""They fill a packet of Ethernet, and a jumbo frame."""
JUMBO_EVERY: Final = 10


class BulkConnection:
    """Open while its link is up."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        peer_id: int,
        metadata: Metadata,
        connect: Callable[[], Channel],
        on_lost: Callable[[], None],
    ) -> None:
        """`on_lost` is called when the connection fails while it carries messages."""
        self.stream: StreamCall | None = None
        """None: messages must use the first connection."""
        self.up_since_s: float | None = None
        """When the first probe passed on this connection (loop time)."""
        self._loop = loop
        self._peer_id = peer_id
        self._metadata: Final = (*metadata, (KEY_BULK, "1"))
        self._connect = connect
        self._on_lost = on_lost
        self._channel: Channel | None = None
        self._stream: StreamCall | None = None
        self._probes = 0
        self._probes_in_flight = 0
        self._silent_probes = 0
        """Counting the peer's responses instead of seconds excuses a pause of either member."""
        self._received_s = 0.0
        """When the peer last received a byte, on its own clock."""
        self._drops = 0
        self._dropped_s = float("-inf")
        self._failure = ""
        self._next_report_s = 0.0

    @property
    def is_congested(self) -> bool:
        """Whether messages wait so long that writes are about to time out."""
        return self._probes_in_flight >= SILENT_PROBES

    @property
    def is_unstable(self) -> bool:
        return self._drops >= UNSTABLE_DROPS and self._loop.time() - self._dropped_s < STABLE_S

    def open(self) -> None:
        """Connect, and queue messages meanwhile: a member that has just come back may need many entries."""
        self._dial()
        self.stream = self._stream

    def close(self) -> None:
        if self.up_since_s is not None:
            now = self._loop.time()
            self._drops = self._drops + 1 if now - self._dropped_s < STABLE_S else 1
            self._dropped_s = now
        channel, self._channel = self._channel, None
        self.stream = self._stream = self.up_since_s = None
        self._probes = self._probes_in_flight = self._silent_probes = 0
        if channel is not None:
            channel.close()

    def flush(self) -> None:
        if self._channel is not None:
            self._channel.flush()

    def notify(self, path: bytes, request: bytes) -> None:
        if self._channel is not None:
            self._channel.unary(path, request, lambda *_: None, None, None, self._metadata)
            self._channel.flush()

    def probe(self) -> None:
        """Call this before each probe on the first connection, so that the peer always has something to report."""
        if self._channel is not None:
            request = _PROBE if self._probes % JUMBO_EVERY else _JUMBO_PROBE
            self._probes += 1
            self._probes_in_flight += 1
            self._channel.unary(PROBE, request, self._on_probed, self._channel, None, self._metadata)

    def check(self, response: peer_pb2.ProbeResponse) -> None:
        """Detect a stall, or replace a failed connection. The peer has responded to a probe on the first one."""
        if self._channel is None:
            self._report_failure()
            self._dial()
            return
        self._silent_probes = 0 if response.bulk_received_s > self._received_s else self._silent_probes + 1
        self._received_s = response.bulk_received_s
        if self._silent_probes >= SILENT_PROBES:
            was_up = self.up_since_s is not None
            self._fail("no data arrives, although small messages do: check the MTU and proxies")
            if was_up:
                self._drops = UNSTABLE_DROPS

    def _dial(self) -> None:
        self._channel = self._connect()
        self._stream = self._channel.stream(MESSAGES, self, self._metadata)
        self.probe()

    def _fail(self, reason: str) -> None:
        was_in_use, self._failure = self.stream is not None, reason
        self.close()
        if was_in_use:
            self._on_lost()

    def _report_failure(self) -> None:
        """Only once the first connection is known to have survived. Otherwise the link reports the loss of both."""
        now = self._loop.time()
        if now >= self._next_report_s:
            self._next_report_s = now + REPORT_EVERY_S
            fields = {"peer": f"{self._peer_id:x}", "reason": self._failure}
            _log.warning("large messages do not reach peer, reconnecting", extra={"kv": fields})

    def _on_probed(self, channel: Channel, code: Code, _text: str, _response: bytes) -> None:
        if channel is not self._channel:
            return
        self._probes_in_flight -= 1
        if code is Code.OK and self.up_since_s is None:
            self.stream, self.up_since_s = self._stream, self._loop.time()

    # --- events of the stream -----------------------------------------------------------------------------------------

    def on_message(self, handshake: bytes) -> None:
        """Ignored: the link has just checked the peer's identity."""

    def on_writable(self) -> None: ...

    def on_closed(self, code: Code, text: str) -> None:
        if self._channel is not None:
            self._fail(text)

"""A member stops receiving large writes when bytes that have arrived fill its budget, and not before."""

import socket
from collections import Counter
from contextlib import closing

import pytest

from raftkv.rpc.http2 import frames
from raftkv.rpc.request_budget import FIRST_WINDOW_BYTES
from raftkv.testing import Cluster
from tests.support.patience import PATIENCE_S
from tests.unit.rpc.kit import message, plain_block, request

pytestmark = pytest.mark.slow

BUDGET = 16 << 20
BODY = message(bytes(1_000_000))
FRAME_BYTES = 16_384


class Uploads:
    """Puts on one connection that never send their last byte."""

    def __init__(self, endpoint, count):
        host, port = endpoint.removeprefix("http://").split(":")
        self._socket = socket.create_connection((host, int(port)), timeout=PATIENCE_S)
        self._input = self._socket.makefile("rb")
        self._socket.sendall(frames.PREFACE + frames.settings({}) + frames.frame(frames.SETTINGS, frames.ACK, 0))
        self.sent, self._granted = dict.fromkeys(range(1, 2 * count, 2), 0), Counter()
        block = plain_block(request("/etcdserverpb.KV/Put"))
        for stream_id in self.sent:
            self._socket.sendall(frames.header_frames(stream_id, block, False, FRAME_BYTES))
        self._read_windows()

    def send(self):
        """Sends all that the streams' windows allow. Returns whether that was anything."""
        before = dict(self.sent)
        for stream_id, start in before.items():
            end = self.sent[stream_id] = min(FIRST_WINDOW_BYTES + self._granted[stream_id], len(BODY) - 1)
            for at in range(start, end, FRAME_BYTES):
                self._socket.sendall(frames.frame(frames.DATA, 0, stream_id, BODY[at : min(at + FRAME_BYTES, end)]))
        self._read_windows()
        return self.sent != before

    def _read_windows(self):
        self._socket.sendall(frames.ping(bytes(8), False))
        while (head := self._input.read(9))[3] != frames.PING:
            payload = self._input.read(int.from_bytes(head[:3]))
            assert head[3] in (frames.SETTINGS, frames.WINDOW_UPDATE), payload
            if head[3] == frames.WINDOW_UPDATE:
                self._granted[int.from_bytes(head[5:])] += int.from_bytes(payload)
        self._input.read(8)

    def close(self):
        self._input.close()
        self._socket.close()


def test_uploads_wait_only_for_bytes_that_have_arrived():
    flags = [f"--max-waiting-bytes={4 * BUDGET}", "--grpc-keepalive-min-time=1ns"]
    with Cluster(1, flags=flags) as cluster, closing(Uploads(cluster.endpoints[0], 60)) as uploads:
        uploads.send()
        uploads.send()
        assert min(uploads.sent.values()) > FIRST_WINDOW_BYTES, "60 MB are announced, but all could continue"
        while uploads.send():
            pass
        assert sum(uploads.sent.values()) < 2 * BUDGET
        cluster.client().put("beside them", bytes(200_000))

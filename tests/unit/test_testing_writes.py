"""Which bytes of a program `raftkv.testing` takes for a write."""

import hpack
import pytest

from raftkv.rpc.http2 import frames
from raftkv.testing._writes import WriteDetector

PATHS = {
    "/etcdserverpb.KV/Put": True,
    "/etcdserverpb.KV/Txn": True,
    "/etcdserverpb.KV/DeleteRange": True,
    "/etcdserverpb.Lease/LeaseRevoke": True,
    "/v3lockpb.Lock/Unlock": True,
    "/v3electionpb.Election/Campaign": True,
    "/v3/kv/put": True,
    "/v3beta/kv/txn": True,
    "/v3/kv/lease/revoke": True,
    "/v3/lock/lock": True,
    "//v3/kv/put": True,
    "http://127.0.0.1:2379/v3/kv/put": True,
    "/etcdserverpb.KV/Range": False,
    "/etcdserverpb.Auth/Authenticate": False,
    "/etcdserverpb.Lease/LeaseGrant": False,
    "/etcdserverpb.Lease/LeaseKeepAlive": False,
    "/v3electionpb.Election/Leader": False,
    "/v3/kv/range": False,
}


def detections(data, size):
    """The offsets at which the parts end that complete a write."""
    detector = WriteDetector()
    ends = range(size, len(data) + size, size)
    return [min(end, len(data)) for end in ends if detector.completes_write(data[end - size : end])]


@pytest.mark.parametrize("size", [1, 1000])
@pytest.mark.parametrize(("path", "is_write"), PATHS.items())
def test_an_http2_write_is_complete_with_its_last_frame(path, is_write, size):
    block = hpack.Encoder().encode([(":method", "POST"), (":path", path)])
    data = (
        frames.PREFACE
        + frames.settings({})
        + frames.header_frames(1, block, end_stream=False, max_frame_bytes=8)
        + frames.frame(frames.DATA, 0, 1, b"first")
        + frames.frame(frames.DATA, frames.END_STREAM, 1, b"last")
    )
    assert detections(data, size) == [len(data)] * is_write


@pytest.mark.parametrize(("path", "is_write"), PATHS.items())
def test_each_http1_write_counts_once(path, is_write):
    request = f"POST {path} HTTP/1.1\r\nContent-Length: 2\r\n\r\n{{}}".encode()
    assert len(detections(request * 2, 1)) == 2 * is_write


@pytest.mark.parametrize(("method", "header"), [("POST", "Expect: 100-continue"), ("GET", "Upgrade: websocket")])
def test_a_write_that_waits_for_an_interim_response_gets_it(method, header):
    detector = WriteDetector()
    assert not detector.completes_write(f"{method} /v3/kv/put HTTP/1.1\r\n{header}\r\n\r\n".encode())
    assert detector.completes_write(b"{}")

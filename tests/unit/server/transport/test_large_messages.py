"""The real peer listener accepts any entry that a client may have written."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.api.listeners import Purpose, Serving, bind
from raftkv.config.loader import load
from raftkv.pb import peer_pb2
from raftkv.raft.types import Entry, Message, MessageType
from raftkv.server.security.tls import load_tls
from raftkv.server.transport.link import Link
from raftkv.server.transport.protocol import PROBE
from tests.support.async_waiting import until
from tests.support.certificates import Authority
from tests.unit.server.peers_support import ME, PEER, PEERS, FakeHost, no_inspection, peer_service

ENTRY_BYTES = 65 << 20
"""More than other connections may leave incomplete."""


class Owner:
    """A link owner that accepts everything."""

    def accepts(self, _peer_id: int, _data_id: int) -> bool:
        return True

    def on_link_up(self, peer_id: int) -> None: ...

    def on_link_down(self, peer_id: int) -> None: ...

    def on_rejected(self, peer_id: int, rejection: Exception) -> None: ...


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_append_of_any_size_is_delivered(tmp_path: Path, scheme: str) -> None:
    """LIM-03. An entry can be as large as --max-request-bytes allows, and is sent whole. A heartbeat
    overtakes it."""
    pair = Authority(tmp_path / "pki").server()
    files = [
        f"--peer-cert-file={pair.cert}",
        f"--peer-key-file={pair.key}",
        f"--peer-trusted-ca-file={tmp_path}/pki/ca.pem",
    ]
    loop = asyncio.get_running_loop()
    listen = [f"--listen-peer-urls={scheme}://127.0.0.1:0", "--listen-client-urls=http://127.0.0.1:0"]
    flags = [*listen, *files] if scheme == "https" else listen
    config = load([f"--data-dir={tmp_path}", "--advertise-client-urls=http://127.0.0.1:1", *flags], {})
    tls = load_tls(config)
    host, serving = FakeHost(), Serving(loop, config, bind(config), tls)
    snapshots: Any = SimpleNamespace(read=None, close=None)
    await serving.open_peers(peer_service(host, snapshots).service(no_inspection), no_pages)
    link = Link(loop, PEERS, ME, serving.urls(Purpose.PEER), (), Owner(), tls.to_peers)
    # On a busy machine an attempt to open either connection may time out, and its messages are then dropped.
    await until(lambda: link.is_connected or link.on_tick(loop.time()))
    entries = [Entry(4, 7, data=b"x" * ENTRY_BYTES)]
    assert link.send(Message(MessageType.APP, ME, sender=PEER, term=4, index=6, log_term=4, entries=entries))
    assert link.send(Message(MessageType.HEARTBEAT, ME, sender=PEER, term=4))
    await until(lambda: len(host.messages) == 2 or not link.up)
    assert [each.entries == entries for each in host.messages] == [False, True]
    probe = peer_pb2.ProbeResponse.FromString(await link.request(PROBE, b"", 60.0))
    assert 0 < probe.bulk_received_s <= loop.time()
    assert (link.up, link.is_connected, link.disconnects) == (True, True, 0)
    link.close()
    await serving.drain()


def no_pages(*_: object) -> None:
    raise AssertionError("no test asks for a page")

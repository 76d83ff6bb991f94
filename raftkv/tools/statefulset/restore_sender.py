"""The restore Job: sends a snapshot to pod 0, unless the cluster serves. `restore_receiver.py` describes the calls."""

from __future__ import annotations

import asyncio
import socket
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Final

from raftkv.errors import StartError
from raftkv.pb import peer_pb2
from raftkv.raft.types import NOBODY
from raftkv.rpc.channel import Channel
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.listener import Listener
from raftkv.rpc.service import Service, build_routes
from raftkv.server.repair.threads import run_detached
from raftkv.server.transport import protocol
from raftkv.server.transport.callers import new_secret, vouch
from raftkv.storage.backend.snapshot.snapshot_file import file_chunks
from raftkv.tools.http_client import HTTP_ERRORS, HttpClient

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from raftkv.config.urls import Url
    from raftkv.rpc.tls.contexts import Tls

_JOB_ID: Final = 1
"""Any id will do. Without one, the Job would be called back for every chunk."""
_RETRY_S: Final = 1.0
_PROBE_S: Final = 3.0
_CALL_S: Final = 60.0
_NOT_WAITING: Final = (
    "it expects no snapshot. If the cluster has data, it will serve soon. If it has lost all data, uninstall the "
    "release, delete its claims, and install it again"
)


class Sender:
    def __init__(
        self, url: Url, tls: Tls | None, endpoints: Mapping[Url, Tls | None], port: int, say: Callable[[str], None]
    ) -> None:
        """`url`: the peer URL of pod 0. `endpoints`: client URLs, whose contexts must not be `tls`. `port`: where pod 0
        calls back."""
        self._port = port
        self._identity = protocol.Identity(0, _JOB_ID, 0, new_secret())
        self._url = url
        self._tls = tls
        self._endpoints = endpoints
        self._say = say
        self._said = ""

    async def send(self, snapshot: Path | None) -> bool:
        """Retries until pod 0 has restored the snapshot or, without one, until it would accept one. False if the
        cluster serves instead. Raises StartError and OSError."""
        routes = build_routes([Service(protocol.SERVICE).unary("Vouch", vouch(self._identity.secret))])
        has_ipv6 = socket.has_dualstack_ipv6()
        family = socket.AF_INET6 if has_ipv6 else socket.AF_INET
        with closing(Listener(asyncio.get_running_loop(), routes, endpoint="peer")) as listener:
            await listener.start(socket.create_server(("", self._port), family=family, dualstack_ipv6=has_ipv6))
            return await self._send(snapshot)

    async def _send(self, snapshot: Path | None) -> bool:
        while not await self._serves():
            try:
                await self._upload(snapshot)
                return True
            except RpcError as failure:
                if failure.code is Code.FAILED_PRECONDITION:
                    raise StartError(
                        f"the first member cannot restore the snapshot: {failure.text}",
                        "It still has no data, and waits. Correct this, and run the restore again",
                    ) from None
                reason = _NOT_WAITING if failure.code is Code.UNIMPLEMENTED else failure.text
            if reason != self._said:
                self._said = reason
                self._say(f"Waiting for the member at {self._url}: {reason}")
            await asyncio.sleep(_RETRY_S)
        return False

    async def _upload(self, snapshot: Path | None) -> None:
        with closing(Channel(asyncio.get_running_loop(), self._url.host, self._url.port, tls=self._tls)) as channel:
            await channel.look_up()
            call = partial(channel.unary_future, metadata=self._identity.metadata(NOBODY))
            upload = peer_pb2.Upload.FromString(await call(_path("Begin"), b"", _CALL_S))
            if snapshot is not None:
                for chunk in file_chunks(snapshot):
                    await call(_path("Write"), peer_pb2.Upload(id=upload.id, data=chunk).SerializeToString(), _CALL_S)
                # It takes as long as the restore. The channel's pings detect a lost node.
                await call(_path("Finish"), upload.SerializeToString())

    async def _serves(self) -> bool:
        return any(await asyncio.gather(*(run_detached(partial(_is_ready, *each)) for each in self._endpoints.items())))


def _path(step: str) -> bytes:
    return f"/{protocol.SERVICE}/{step}Restore".encode()


def _is_ready(url: Url, tls: Tls | None) -> bool:
    """The probe needs no login."""
    try:
        with HttpClient(url.host, url.port, _PROBE_S, None if tls is None else tls.current().context) as client:
            client.get("/readyz")
    except HTTP_ERRORS:
        return False
    return True

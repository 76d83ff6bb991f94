"""Pod 0 of a new cluster receives a snapshot on its peer URL, and restores it as one of all members.

    BeginRestore() -> upload id          discards any earlier upload
    WriteRestore(upload id, bytes)       appends
    FinishRestore(upload id)             responds when the data directory is complete

The caller is the restore Job if the name of the Job's Service leads to it (`server/transport/callers.py`).

UNAVAILABLE means that the caller should begin again later, and FAILED_PRECONDITION that this would not help. All files
are in a scratch directory until one rename, so a kill leaves all of the data or none.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import shutil
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from raftkv.api import listeners
from raftkv.api.http.request import TEXT
from raftkv.errors import StartError
from raftkv.pb import peer_pb2
from raftkv.rpc.codes import Code
from raftkv.rpc.service import Service
from raftkv.server.repair.identity import wal_location
from raftkv.server.repair.threads import run_detached
from raftkv.server.security.tls import load_tls
from raftkv.server.transport import protocol
from raftkv.server.transport.callers import Callers
from raftkv.storage.backend.durability.datadir import make_directory
from raftkv.storage.backend.errors import BackendError
from raftkv.storage.wal.errors import WalError
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import sync_directory
from raftkv.tools.snapshot.restore import restore
from raftkv.tools.statefulset.peers import ask_peers
from raftkv.tools.statefulset.pods import restore_token

if TYPE_CHECKING:
    from collections.abc import Callable, Collection
    from pathlib import Path

    from raftkv.config.model import Config
    from raftkv.rpc.http_exchange import HttpExchange
    from raftkv.rpc.service import Call, UnaryHandler
    from raftkv.rpc.tls.contexts import Tls

_log = logging.getLogger(__name__)

_RETRY_S: Final = 0.5
_WAITING: Final = "this member is waiting for a snapshot to restore"


async def receive_restore(config: Config, source: str, job_url: str, peer_urls: Collection[str]) -> None:
    """Returns when this member has data, or when another one turns out to have some. Raises StartError and OSError."""
    # The Job's pod has no name that a certificate could contain.
    tls = load_tls(replace(config, peer_tls=replace(config.peer_tls, skip_client_san_verification=True)))
    server = listeners.Serving(asyncio.get_running_loop(), config, listeners.bind(config), tls)
    receiver = _Receiver(config, source, job_url, peer_urls, tls.to_peers)
    try:
        await server.open_probes(_serve_probe)
        await server.open_peers(receiver.service(), _serve_probe)
        await receiver.run()
    finally:
        await server.drain()
        receiver.callers.close()
        remove_scratch(config)


def remove_scratch(config: Config) -> None:
    shutil.rmtree(_scratch_dir(config), ignore_errors=True)


def _scratch_dir(config: Config) -> Path:
    return config.data_dir.with_name("restoring")


def _serve_probe(exchange: HttpExchange) -> None:
    exchange.respond(200 if exchange.path == "/livez" else 503, TEXT, f"{_WAITING}\n".encode())


class _Receiver:
    def __init__(self, config: Config, source: str, job_url: str, peer_urls: Collection[str], tls: Tls | None) -> None:
        self.callers = Callers(0, tls)
        self._job_url = job_url
        self._config = config
        self._source = source
        self._peer_urls = peer_urls
        self._tls = tls
        self._snapshot = _scratch_dir(config) / "snapshot.db"
        self._obstacle = "it has not asked the other members yet"
        """Empty if all others have said that they have no data."""
        self._upload_id: int | None = None
        self._finish: Call | None = None
        """Set from the end of an upload until its response."""

    def service(self) -> Service:
        # Not TEXT_NO_DATA, which would allow members with older settings to found an empty cluster.
        return (
            Service(protocol.SERVICE)
            .unary("Members", lambda call, _: call.fail(Code.UNAVAILABLE, _WAITING))
            .unary("BeginRestore", self._only_for_job(self._on_begin))
            .unary("WriteRestore", self._only_for_job(self._on_write))
            .unary("FinishRestore", self._only_for_job(self._on_finish))
        )

    def _only_for_job(self, handle: Callable[[Call, peer_pb2.Upload], None]) -> UnaryHandler:
        def serve(call: Call, message: bytes, rejection: str | None) -> None:
            if rejection is not None:  # the Service may not have the Job's address yet
                call.fail(Code.UNAVAILABLE, rejection)
            elif (upload := protocol.parsed(call, peer_pb2.Upload.FromString, message)) is not None:
                handle(call, upload)

        return lambda call, message: self.callers.check(call, [self._job_url], partial(serve, call, message))

    async def run(self) -> None:
        while await self._ask_others():
            if self._finish is None:
                await asyncio.sleep(_RETRY_S)
            elif await self._restore(self._finish):
                return
        _log.warning("another member has data, joining it instead of restoring")

    async def _ask_others(self) -> bool:
        """False if one of them has data."""
        responses = await ask_peers(self._peer_urls, self._tls)
        if not all(isinstance(each, str) for each in responses.values()):
            self._obstacle = "another member has data"
            return False
        silent = {url: text for url, text in responses.items() if text != protocol.TEXT_NO_DATA}
        obstacle = f"the cluster's data may be at {', '.join(silent)}" if silent else ""
        if obstacle != self._obstacle:
            text = "waiting until all other members say that they have no data" if silent else _WAITING
            _log.info(text, extra={"kv": {"source": self._source, "errors": silent}})
        self._obstacle = obstacle
        return True

    def _on_begin(self, call: Call, _empty: peer_pb2.Upload) -> None:
        if wal_location(self._config.data_dir, self._config.wal_dir):  # two directories cannot be moved in one step
            call.fail(Code.FAILED_PRECONDITION, "it has a separate WAL directory. Remove ETCD_WAL_DIR")
        elif self._obstacle or self._finish is not None:
            call.fail(Code.UNAVAILABLE, self._obstacle or "it is restoring a snapshot")
        else:
            self._discard()
            self._upload_id = secrets.randbits(64)
            call.reply(peer_pb2.Upload(id=self._upload_id).SerializeToString())

    def _on_write(self, call: Call, upload: peer_pb2.Upload) -> None:
        if not self._is_current(call, upload):
            return
        try:
            make_directory(self._snapshot.parent)
            with self._snapshot.open("ab") as file:
                file.write(upload.data)
        except OSError as failure:
            self._reject(call, failure)
        else:
            call.reply(b"")

    def _on_finish(self, call: Call, upload: peer_pb2.Upload) -> None:
        if self._is_current(call, upload):
            self._upload_id, self._finish = None, call

    def _is_current(self, call: Call, upload: peer_pb2.Upload) -> bool:
        if upload.id != self._upload_id:
            call.fail(Code.UNAVAILABLE, "it has restarted, or another upload has begun")
        return upload.id == self._upload_id

    async def _restore(self, call: Call) -> bool:
        """Responds to the call. Returns whether the member has data now."""
        config, data_dir = self._config, _scratch_dir(self._config) / "data"
        paths, token = MemberPaths(data_dir), restore_token(self._source)
        scratch = replace(config, data_dir=data_dir, wal_dir=paths.default_wal, initial_cluster_token=token)
        _log.info("restoring a snapshot", extra={"kv": {"source": self._source}})
        try:
            restored = await run_detached(partial(restore, scratch, self._snapshot))
            await self._ask_others()  # again, because minutes may have passed
            if self._obstacle:
                self._discard()
                call.fail(Code.UNAVAILABLE, self._obstacle)
                return False
            make_directory(config.data_dir)
            paths.member.rename(MemberPaths(config.data_dir).member)
        except (StartError, BackendError, WalError, OSError) as failure:
            self._reject(call, failure)
            return False
        sync_directory(config.data_dir)
        fields = {"cluster_id": f"{restored.cluster_id:x}", "revision": restored.revision}
        _log.info("restored the snapshot", extra={"kv": fields})
        call.reply(b"")
        return True

    def _reject(self, call: Call, failure: Exception) -> None:
        text = failure.text if isinstance(failure, StartError) else str(failure)  # its hint names flags
        reason = text.replace(str(self._snapshot), "the snapshot")
        _log.error("failed to restore the snapshot, waiting for another", extra={"kv": {"reason": reason}})
        self._discard()
        call.fail(Code.FAILED_PRECONDITION, reason)

    def _discard(self) -> None:
        self._upload_id = self._finish = None
        remove_scratch(self._config)

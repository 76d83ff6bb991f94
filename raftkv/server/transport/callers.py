"""Checks that a caller is the member that it claims to be, by calling that member back.

Every call carries a key, which the caller derives from a secret of its own and the ids of both members. For a key that
it does not know, the called member asks the peer URL that the cluster lists for the caller (`Vouch`). The response is
the digest of the right key, so anybody may ask, and nobody can change what a member presents. The digest is then
remembered, and later connections need no call back.

So this trusts whoever is reached at a peer URL. Only TLS keeps out those who read or redirect the members' traffic.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

from raftkv.pb import peer_pb2
from raftkv.raft.types import NOBODY
from raftkv.rpc.codes import Code, RpcError
from raftkv.server.hooks import Hook
from raftkv.server.transport import protocol
from raftkv.server.transport.link import CONNECT_TIMEOUT_S, calling

if TYPE_CHECKING:
    from raftkv.rpc.service import Call, UnaryHandler
    from raftkv.rpc.tls.contexts import Tls

Result = TypeVar("Result")

FindUrls: TypeAlias = Callable[[], Awaitable[Sequence[str]]]

_WITHOUT_KEY: Final = hashlib.sha256(b"").hexdigest()
"""The digest for a member of 0.7.0. It presents no key, so anybody can claim to be it while it runs."""
WITHOUT_KEY_S: Final = 5.0
"""Such a member is called back again after this long."""


def new_secret() -> bytes:
    return secrets.token_bytes(32)


def vouch(secret: bytes) -> UnaryHandler:
    """The handler of `Vouch`, for a process that derives its keys from `secret`."""

    def handler(call: Call, message: bytes) -> None:
        if (request := protocol.parsed(call, peer_pb2.VouchRequest.FromString, message)) is not None:
            key = protocol.key_for(secret, request.caller, request.callee)
            call.reply(peer_pb2.VouchResponse(digest=digest_of(key)).SerializeToString())

    return handler


def digest_of(key: str) -> str:
    return hashlib.sha256(key.encode(errors="surrogateescape")).hexdigest()


class Callers:
    """Call `close` at the end."""

    def __init__(self, cluster_id: int, tls: Tls | None, digests: Iterable[tuple[int, str]] = ()) -> None:
        """`tls`: for https. `digests`: as an earlier process has left them."""
        self.digests: Final = dict(digests)
        """Member -> the digest of the key that it has last been called back for."""
        self.changed: Final[Hook[[]]] = Hook()
        self._cluster_id = cluster_id
        self._tls = tls
        self._without_key_until_s: dict[int, float] = {}
        self._checks: dict[asyncio.Task[str | None], None] = {}
        self._asking: dict[Hashable, asyncio.Task[Any]] = {}
        """Calls to other members in flight. All checks share them, so that a stranger cannot multiply them."""

    def check(
        self, call: Call, urls: Sequence[str], then: Callable[[str | None], None], find_more: FindUrls | None = None
    ) -> None:
        """Calls `then` with the reason for rejecting the caller, or None; at once if its key is known, and never if the
        call ends first. `urls`: where the cluster lists the caller. `find_more` is used if they do not lead to it."""
        caller = protocol.caller_of(call)
        if self.digests.get(caller) == _presented(call) or self._is_without_key(call):
            then(None)
            return

        def on_done(task: asyncio.Task[str | None]) -> None:
            del self._checks[task]
            if not (task.cancelled() or call.cancelled):
                then(task.result())

        check = asyncio.get_running_loop().create_task(self._check(call, urls, find_more))
        self._checks[check] = None
        check.add_done_callback(on_done)

    def _is_without_key(self, call: Call) -> bool:
        until_s = self._without_key_until_s.get(protocol.caller_of(call))
        return until_s is not None and _presented(call) == _WITHOUT_KEY and asyncio.get_running_loop().time() < until_s

    def forget(self, member_id: int) -> None:
        if self.digests.pop(member_id, None) is not None:
            self.changed.emit()

    def close(self) -> None:
        for task in (*self._checks, *self._asking.values()):
            task.cancel()

    def ask_once(self, question: Hashable, ask: Callable[[], Coroutine[Any, Any, Result]]) -> asyncio.Task[Result]:
        """Starts `ask`, unless the same question is in flight. It must not raise."""
        if question not in self._asking:
            task = self._asking[question] = asyncio.get_running_loop().create_task(ask())
            task.add_done_callback(lambda _: self._asking.pop(question))
        return self._asking[question]

    async def _check(self, call: Call, urls: Sequence[str], find_more: FindUrls | None) -> str | None:
        reasons: list[str] = []
        is_proven = await self._leads_to_caller(call, urls, reasons)
        if not is_proven and find_more is not None:
            is_proven = await self._leads_to_caller(
                call, [url for url in await find_more() if url not in urls], reasons
            )
        caller, digest = protocol.caller_of(call), _presented(call)
        if not is_proven:
            if protocol.TEXT_PROTOCOL in reasons:
                return protocol.TEXT_PROTOCOL
            upgrade = ". If it runs 0.7.0 or earlier, upgrade it" if digest == _WITHOUT_KEY else ""
            return f"{protocol.TEXT_UNPROVEN}: {'; '.join(reasons) or 'no member list has it'}{upgrade}"
        if digest == _WITHOUT_KEY:
            self._without_key_until_s[caller] = asyncio.get_running_loop().time() + WITHOUT_KEY_S
        elif caller != NOBODY:  # a process without an id is called back every time
            self.digests[caller] = digest
            self.changed.emit()
        return None

    async def _leads_to_caller(self, call: Call, urls: Sequence[str], reasons: list[str]) -> bool:
        """Whether one of the URLs does. Adds to `reasons` why the others do not."""
        ids = protocol.caller_of(call), protocol.callee_of(call)
        asked = {url: self.ask_once((url, ids), partial(self._call_back, url, *ids)) for url in urls}
        for url, response in asked.items():
            digest = await response
            if digest == _presented(call):
                return True
            if isinstance(digest, RpcError):
                is_too_old = digest.text == protocol.TEXT_PROTOCOL
                reasons.append(digest.text if is_too_old else f"{url} does not lead to it ({digest.text})")
            else:
                reasons.append(f"{url} leads to another process")
        return False

    async def _call_back(self, url: str, caller: int, callee: int) -> str | RpcError:
        request = peer_pb2.VouchRequest(caller=caller, callee=callee).SerializeToString()
        try:
            # An address that the name has lost may be a stranger's by now.
            with calling(url, self._tls, allow_stale=False) as channel:
                await channel.look_up()
                try:
                    response = await channel.unary_future(protocol.VOUCH, request, CONNECT_TIMEOUT_S)
                except RpcError as failure:
                    if failure.code is not Code.UNIMPLEMENTED or caller == NOBODY:
                        raise
                    metadata = protocol.Identity(self._cluster_id, NOBODY, 0).metadata(caller)
                    probe = await channel.unary_future(protocol.PROBE, b"", CONNECT_TIMEOUT_S, metadata)
                    if protocol.too_old(peer_pb2.ProbeResponse.FromString(probe).version):
                        return RpcError(Code.FAILED_PRECONDITION, protocol.TEXT_PROTOCOL)
                    return _WITHOUT_KEY
                return peer_pb2.VouchResponse.FromString(response).digest
        except RpcError as failure:
            return failure


def _presented(call: Call) -> str:
    return digest_of(call.metadata(protocol.KEY_KEY) or "")

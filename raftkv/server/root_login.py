"""Enables authentication before a member with root's password in its settings serves clients.

The member proposes what an administrator would type, in one log entry and without a user. Apply rejects such requests
while authentication is on. So the entry does all or nothing, wherever it lands in the log: of several passwords the
first applies, and none replaces that of a cluster which already requires a login.
"""

from __future__ import annotations

import asyncio
import logging
from base64 import b64encode
from typing import TYPE_CHECKING, Final

from raftkv.pb import rpc_pb2
from raftkv.server.callbacks import settle
from raftkv.server.lifecycle import wait_running
from raftkv.state.apply.batch import Kind
from raftkv.state.auth.store import ROOT

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from google.protobuf.message import Message

    from raftkv.config.model import Config
    from raftkv.server.conditions import Conditions
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.state.apply.results import Result
    from raftkv.state.auth.store import AuthStore

_log = logging.getLogger(__name__)

_DISABLED: Final = "authentication was disabled, which lasts only until a member with a root password starts"


def enabling_requests(auth: AuthStore, hashed_password: bytes) -> list[tuple[int, bytes]]:
    """Those that add the role or the user are rejected if it exists, which does not affect the others."""
    hashed = b64encode(hashed_password).decode("ascii")
    requests: list[tuple[int, Message]] = [
        (Kind.ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name=ROOT)),
        (Kind.USER_ADD, rpc_pb2.AuthUserAddRequest(name=ROOT, hashedPassword=hashed)),
        (Kind.USER_CHANGE_PASSWORD, rpc_pb2.AuthUserChangePasswordRequest(name=ROOT, hashedPassword=hashed)),
        (Kind.USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user=ROOT, role=ROOT)),
        (Kind.AUTH_ENABLE, rpc_pb2.AuthEnableRequest()),
    ]
    if (root := auth.user(ROOT)) is not None and root.options.no_password:  # such a user can never get one
        requests.insert(0, (Kind.USER_DELETE, rpc_pb2.AuthUserDeleteRequest(name=ROOT)))
    return [(kind, request.SerializeToString()) for kind, request in requests]


class RootLogin:
    def __init__(
        self,
        config: Config,
        auth: AuthStore,
        raft: RaftNode,
        conditions: Conditions,
        hash_password: Callable[[str], Awaitable[bytes]],
    ) -> None:
        self._password = config.root_password
        self._repeat_s = config.election_timeout_ms / 1000
        self._auth = auth
        self._raft = raft
        self._conditions = conditions
        self._hash_password = hash_password
        self._was_unenforced = False

    @property
    def is_unenforced(self) -> bool:
        """Whether authentication was disabled after the start of this member, whose next start enables it again."""
        return self._password is not None and self._conditions.allowed.ready and not self._auth.enabled

    async def enforce(self) -> None:
        """Returns when authentication is on in this member's store, or at once without a password. That store should
        have caught up. Raises ConfigError, or the reason why the member has stopped."""
        auth = self._auth
        if self._password is None or auth.enabled:
            return
        fields: dict[str, object] = {"setting": self._password.origin}
        _log.info("authentication is off, enabling it before serving clients", extra={"kv": fields})
        hashed = await self._hash_password(self._password.read())
        await self._propose_until_enabled(hashed)
        if (root := auth.user(ROOT)) is not None and root.password == hashed:
            # Anybody may have added them while the store was open.
            others = [name for name in auth.user_names() if name != ROOT and auth.has_root_role(name)]
            fields = fields | {"other_users_with_role_root": others}
            _log.info("enabled authentication, and set root's password", extra={"kv": fields})

    async def _propose_until_enabled(self, hashed_password: bytes) -> None:
        """A member that cannot apply entries, as with a full disk, stays here, and so does not serve."""
        auth, stopped = self._auth, self._raft.lifecycle.stopped
        while not auth.enabled:
            finished: asyncio.Future[Result] = self._raft.loop.create_future()
            self._raft.propose_together(enabling_requests(auth, hashed_password), settle, finished)
            await wait_running(stopped, self._repeat_s, finished)
            if finished.done() and not auth.enabled:  # it was dropped
                await wait_running(stopped, self._repeat_s)

    def on_tick(self, _now: float) -> None:
        if self._password is not None and self.is_unenforced and not self._was_unenforced:
            _log.warning(_DISABLED, extra={"kv": {"setting": self._password.origin}})
        self._was_unenforced = self.is_unenforced

"""Authenticates users: checks passwords, and issues and resolves tokens.

A password is checked once, in a thread, because bcrypt takes tens of milliseconds on purpose; later calls send a token.
Simple tokens are created through the log, so every member knows them. Signed tokens are issued by this member alone.
The AuthStore decides what a user may do.
"""

from __future__ import annotations

import asyncio
import heapq
import hmac
import logging
import re
import secrets
import string
from collections import Counter, OrderedDict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias, TypeVar

import bcrypt

from raftkv.config.passwords import MAX_PASSWORD_BYTES
from raftkv.fair_queue import Caller, FairQueue, Ticket
from raftkv.observability.limit_hits import HITS, Limit
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.server.callbacks import settle
from raftkv.server.errors import NodeError, RequestTimedOut, Stopped, TooManyRequests
from raftkv.state.apply.batch import Kind
from raftkv.state.auth.errors import AuthFailed, AuthNotEnabled, AuthOldRevision, InvalidAuthToken, PasswordlessUser
from raftkv.state.auth.identity import NO_IDENTITY, Identity
from raftkv.system.garbage import detached

if TYPE_CHECKING:
    from raftkv.config.model import Config
    from raftkv.scheduler import Flow
    from raftkv.server.callbacks import Linearizable, Propose
    from raftkv.server.security.jwt_tokens import JwtTokens
    from raftkv.state.apply.applier import Applier
    from raftkv.state.apply.results import Result
    from raftkv.state.auth.store import AuthStore

_log = logging.getLogger(__name__)

THREADS: Final = 2
"""Passwords that are checked at a time, so that calls with a token are not delayed."""
MAX_REMEMBERED: Final = 50_000
"""Passwords that were right, about 150 bytes each."""
MAX_CLIENT_HASH_COST: Final = 16
"""The highest cost of a hash supplied by a client: about four seconds' work. A cost of 31 would occupy a thread for
days, and nothing can stop the thread, not even process exit."""
NONCE_LETTERS: Final = 16
"""As in etcd's tokens."""
EXPIRE_EVERY_S: Final = 1.0
_MAX_INDEX_DIGITS: Final = 20
_MAX_INDEX: Final = 2**64 - 1
_BCRYPT: Final = re.compile(rb"\$2[abxy]\$([0-9]{2})\$[./A-Za-z0-9]{53}")
"""Checked first, because some versions of the library crash on shorter hashes."""

Found: TypeAlias = Callable[[Any, "Identity | Exception"], None]
"""found(context, identity) or found(context, error)."""

T = TypeVar("T")


class PasswordTooLong(NodeError):
    """The text is that of Go's bcrypt, so that tools show the same."""

    def __init__(self) -> None:
        super().__init__(f"bcrypt: password length exceeds {MAX_PASSWORD_BYTES} bytes")


class _Waiting(NamedTuple):
    """A call whose token names an entry that is not applied here yet. Ordered by the entry, then by arrival."""

    entry: int
    number: int
    until_s: float
    token: str
    found: Found
    context: Any
    caller: Caller | None

    def is_over(self, now: float) -> bool:
        return self.until_s <= now or (self.caller is not None and self.caller.cancelled)


class _RightPasswords:
    """The passwords that bcrypt has accepted most recently, so that a fleet that reconnects does not wait for it again
    while its leases expire. Every wrong guess still costs a full check.

    A digest covers the stored hash, so it no longer matches once the password is changed. Its key is only in memory.
    """

    def __init__(self) -> None:
        self._key = secrets.token_bytes(32)
        self._digests: OrderedDict[bytes, None] = OrderedDict()

    def digest(self, password: bytes, hashed: bytes) -> bytes:
        return hmac.digest(self._key, hashed + password, "sha256")  # all hashes have the same length

    def __contains__(self, digest: bytes) -> bool:
        return digest in self._digests

    def add(self, digest: bytes) -> None:
        self._digests[digest] = None
        if len(self._digests) > MAX_REMEMBERED:
            self._digests.popitem(last=False)


class Authenticator:
    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        config: Config,
        auth: AuthStore,
        applier: Applier,
        propose: Propose,
        linearizable: Linearizable,
        signed: JwtTokens | None,
    ) -> None:
        """`signed`: None for simple tokens."""
        self._loop = loop
        self._config = config
        self._auth = auth
        self._applier = applier
        self._propose = propose
        self._linearizable = linearizable
        self._tokens = auth.tokens
        self._signed = signed
        self._threads = ThreadPoolExecutor(THREADS, "bcrypt")
        self._thread_queue = FairQueue(THREADS, config.max_waiting_requests)
        self._right_passwords = _RightPasswords()
        self._closed = False
        self._waiting: list[_Waiting] = []
        """A heap. Clients can forge such tokens, so each waits for at most the request timeout. A connection may have
        half of --max-waiting-requests, or one if all together have that many."""
        self._held: Counter[Flow | None] = Counter()
        """How many of `_waiting` each connection has."""
        self._arrivals = 0
        self._is_confirming = False
        self._expired_s = 0.0
        self._tokens.ttl_s = config.auth_token_ttl_s

    # --- tokens -------------------------------------------------------------------------------------------------------

    def identify(self, token: str, found: Found, context: Any, caller: Caller | None = None) -> None:
        """Find the user of a token, possibly synchronously: `found` gets the Identity, or InvalidAuthToken, or
        TooManyRequests if too many tokens wait already."""
        if self._signed is not None:
            found(context, self._verified(token))
            return
        user = self._tokens.resolve(token, self._loop.time())
        if user is not None:
            found(context, Identity(user, self._auth.revision))
            return
        index = _index_in(token)
        if index <= self._applier.index:
            found(context, InvalidAuthToken())
            return
        held, max_waiting = self._held[_flow_of(caller)], self._config.max_waiting_requests
        if 2 * held >= max_waiting or (held and len(self._waiting) >= max_waiting):
            HITS.add(Limit.TOKENS)
            found(context, TooManyRequests())
            return
        # Another member issued it, and the entry that creates it is not applied here yet.
        self._arrivals += 1
        until_s = self._loop.time() + self._config.request_timeout_s
        heapq.heappush(self._waiting, _Waiting(index, self._arrivals, until_s, token, found, context, caller))
        self._held[_flow_of(caller)] += 1

    def _verified(self, token: str) -> Identity | InvalidAuthToken:
        assert self._signed is not None
        try:
            return self._signed.verify(token)
        except InvalidAuthToken as rejection:
            return detached(rejection)

    def forget_tokens_until(self, index: int) -> None:
        """The replay of the WAL creates its tokens again, also those that had expired. `index`: where it ended."""
        self._tokens.drop(lambda token, _user: _index_in(token) <= index)

    def on_applied(self, applied: int) -> None:
        enabled = self._auth.enabled
        while self._waiting and (self._waiting[0].entry <= applied or not enabled):
            waiting = heapq.heappop(self._waiting)
            self._forget(waiting)
            if enabled:
                self.identify(waiting.token, waiting.found, waiting.context, waiting.caller)
            else:  # authentication was turned off meanwhile, so tokens do not matter
                waiting.found(waiting.context, NO_IDENTITY)

    def on_tick(self, now: float) -> None:
        if self._waiting and not self._is_confirming:
            self._is_confirming = True
            self._linearizable(self._on_confirmed, self._arrivals)
        if now - self._expired_s >= EXPIRE_EVERY_S:
            self._expired_s = now
            self._tokens.expire(now)
            self._give_up(lambda each: each.is_over(now))

    def _on_confirmed(self, arrivals: int, error: Exception | None) -> None:
        """Every token that was issued before the read is known by now. One from before a restore names an index that
        may never come, and its client logs in again only if it is told so before its deadline."""
        self._is_confirming = False
        if error is None:
            self.on_applied(self._applier.index)
            self._give_up(lambda each: each.number <= arrivals)

    def _give_up(self, is_invalid: Callable[[_Waiting], bool]) -> None:
        if invalid := [each for each in self._waiting if is_invalid(each)]:
            self._waiting = [each for each in self._waiting if not is_invalid(each)]
            heapq.heapify(self._waiting)
            self._reject(sorted(invalid), InvalidAuthToken())

    def fail_all(self, error: NodeError) -> None:
        waiting, self._waiting = self._waiting, []
        self._reject(sorted(waiting), error)

    def _reject(self, waiting: list[_Waiting], error: Exception) -> None:
        for each in waiting:
            self._forget(each)
            each.found(each.context, error)

    def _forget(self, waiting: _Waiting) -> None:
        flow = _flow_of(waiting.caller)
        self._held[flow] -= 1
        if not self._held[flow]:
            del self._held[flow]

    def close(self) -> None:
        """Start no more work. Results of the threads are dropped."""
        self._closed = True
        self._threads.shutdown(wait=False, cancel_futures=True)

    # --- passwords ----------------------------------------------------------------------------------------------------

    async def hash(self, password: str, call: Caller | None = None) -> bytes:
        """The hash of a password. Raises PasswordTooLong or TooManyRequests."""
        raw = password.encode()
        if len(raw) > MAX_PASSWORD_BYTES:
            raise PasswordTooLong
        # As etcd writes them.
        salt = bcrypt.gensalt(self._config.bcrypt_cost, prefix=b"2a")
        return await self._in_thread(call, lambda: bcrypt.hashpw(raw, salt))

    async def authenticate(self, name: str, password: str, call: Caller | None = None) -> tuple[int, str]:
        """Returns the store revision for the header, and a new token. Raises AuthError or NodeError. `call`: the
        client's, so that the login is abandoned if it is cancelled.

        A member that can only verify signed tokens raises jwt_tokens.VerifyOnly.
        """
        await self._confirm_read_index(call)
        until_s = None
        while True:
            checked_revision = self._auth.revision
            await self._check_password(name, password, call)
            until_s = until_s or self._loop.time() + self._config.request_timeout_s  # the queue does not count
            try:
                revision, token = await self._make_token(name, checked_revision, call)
            except AuthOldRevision:
                # Users or permissions have changed meanwhile, perhaps this password: check it again.
                if self._loop.time() >= until_s:
                    raise RequestTimedOut from None
            else:
                return revision, token

    async def _check_password(self, name: str, password: str, call: Caller | None) -> None:
        if not self._auth.enabled:
            raise AuthNotEnabled
        user = self._auth.user(name)
        if user is not None and user.options.no_password:
            raise PasswordlessUser
        # An unknown name must take as long as a wrong password. No password has this hash.
        hashed = b"$2a$%02d$%s" % (self._config.bcrypt_cost, b"." * 53) if user is None else user.password
        raw = password.encode()[:MAX_PASSWORD_BYTES]
        if not self._can_compare(name, hashed):
            raise AuthFailed
        right = self._right_passwords
        digest = right.digest(raw, hashed)
        if digest in right:
            return
        with await self._thread_slot(call):
            if digest in right:  # another client of this user was ahead in the queue
                return
            if not await self._loop.run_in_executor(self._threads, _password_matches, raw, hashed):
                raise AuthFailed
            right.add(digest)

    def _can_compare(self, name: str, hashed: bytes) -> bool:
        """False if there is no hash, or it is not a bcrypt hash, or its cost is too high. Then no password is
        accepted."""
        match = _BCRYPT.fullmatch(hashed)
        if match is None:
            return False
        cost, limit = int(match[1]), max(MAX_CLIENT_HASH_COST, self._config.bcrypt_cost)
        if cost > limit:
            fields = {"user": name, "cost": cost, "limit": limit}
            _log.warning("authentication rejected: bcrypt cost of password hash is too high", extra={"kv": fields})
        return cost <= limit

    async def _make_token(self, name: str, auth_revision: int, call: Caller | None) -> tuple[int, str]:
        """Confirm through the log that nothing has changed since the password was checked, and get a token."""
        signed = self._signed
        nonce = "" if signed is not None else _make_nonce()
        request = peer_pb2.Authentication(name=name, auth_revision=auth_revision, nonce=nonce)
        applied: asyncio.Future[Result] = self._loop.create_future()
        self._propose(Kind.AUTHENTICATE, request.SerializeToString(), settle, applied)
        result = await applied
        if isinstance(result, Exception):
            raise result
        revision, body = result
        if signed is None:
            return revision, rpc_pb2.AuthenticateResponse.FromString(body).token
        return revision, await self._in_thread(call, lambda: signed.sign(name, auth_revision))

    async def _confirm_read_index(self, call: Any) -> None:
        read: asyncio.Future[Exception | None] = self._loop.create_future()
        self._linearizable(lambda _call, error: settle(read, error), call)
        error = await read
        if error is not None:
            raise error

    async def _in_thread(self, call: Caller | None, work: Callable[[], T]) -> T:
        with await self._thread_slot(call):
            return await self._loop.run_in_executor(self._threads, work)

    async def _thread_slot(self, call: Caller | None) -> Ticket:
        ticket = await self._thread_queue.acquire(call)
        if self._closed:
            ticket.release()
            raise Stopped
        if not ticket.has_slot:
            if call is None or not call.cancelled:
                HITS.add(Limit.LOGINS)
            raise TooManyRequests
        return ticket


def _flow_of(caller: Caller | None) -> Flow | None:
    return None if caller is None else caller.flow


def _make_nonce() -> str:
    return "".join(secrets.choice(string.ascii_letters) for _ in range(NONCE_LETTERS))


def _password_matches(password: bytes, hashed: bytes) -> bool:
    try:
        return bcrypt.checkpw(password, hashed)
    except ValueError:  # a cost below 4, or an invalid salt
        return False


def _index_in(token: str) -> int:
    """The log index in a simple token; 0 if it is not one."""
    _, dot, digits = token.rpartition(".")
    if not dot or len(digits) > _MAX_INDEX_DIGITS or not (digits.isascii() and digits.isdecimal()):
        return 0
    index = int(digits)
    return index if index <= _MAX_INDEX else 0

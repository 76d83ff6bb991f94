"""Ends open streams before they deliver what their users may no longer read.

A stream belongs to the user who opened it, not to a token, so it outlasts a changed password and an expired token. The
auth store reports a revocation while it applies it, before any event of the same batch is published. Nothing may be
sent or closed in the middle of an entry, so the streams of those users are only suspended then, and a job ends or
resumes them afterwards. Delivering an event checks no permission.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias

from raftkv.api.errors import PERMISSION_DENIED, Status, reject, status_of
from raftkv.api.forwarded_call import ForwardedCall
from raftkv.state.auth.errors import AuthError
from raftkv.state.auth.identity import Identity

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from raftkv.rpc.codes import Code
    from raftkv.rpc.service import Call, Release
    from raftkv.scheduler import Scheduler
    from raftkv.state.auth.store import AuthStore
    from raftkv.steps import Steps

IdentityCheck: TypeAlias = "Callable[[Identity], None]"
"""Raises AuthError if this caller lacks the permission."""

STREAMS_PER_STEP: Final = 20


class Revocable(Protocol):
    def suspend(self) -> None:
        """Deliver nothing that may have been revoked, until `recheck`. Must not send, close or raise."""

    def recheck(self) -> Steps[None]:
        """End what is no longer permitted, and resume the rest."""


class Reader:
    """The user of one open stream."""

    __slots__ = ("_auth", "call", "is_deleted", "stream", "user")

    def __init__(self, auth: AuthStore, call: Call, stream: Revocable) -> None:
        self._auth = auth
        self.call = call
        self.stream = stream
        self.user = ""
        """Empty if the stream began while authentication was disabled, or if its user was deleted."""
        self.is_deleted = False

    @property
    def identity(self) -> Identity:
        """The user at the current auth revision."""
        return Identity(self.user, self._auth.revision)

    def denial(self, check: IdentityCheck) -> Status | None:
        """Why the user does not pass this check now, or None."""
        try:
            check(self.identity)
        except AuthError as rejection:
            return PERMISSION_DENIED if self.is_deleted else status_of(rejection)
        return None


class Readers:
    """The open streams that deliver protected data, by user."""

    def __init__(self, auth: AuthStore, user_of_certificate: Callable[[Call], str], scheduler: Scheduler) -> None:
        self._auth = auth
        self._user_of_certificate = user_of_certificate
        self._scheduler = scheduler
        self._by_user: dict[str, dict[Reader, None]] = {}
        self._suspended: dict[Reader, None] = {}
        self._is_rechecking = False
        auth.revocation_listeners.append(self._on_revoked)

    def enter(self, call: Call, stream: Revocable) -> Reader:
        """Register a stream, without a user so far. Call `leave` when it is closed."""
        reader = Reader(self._auth, call, stream)
        self._by_user.setdefault("", {})[reader] = None
        return reader

    def assign(self, reader: Reader, user: str) -> None:
        """Record the user who has passed the stream's permission check."""
        if user != reader.user:
            self._remove(reader)
            reader.user, reader.is_deleted = user, False
            self._by_user.setdefault(user, {})[reader] = None

    def leave(self, reader: Reader) -> None:
        self._remove(reader)
        self._suspended.pop(reader, None)

    def _remove(self, reader: Reader) -> None:
        of_user = self._by_user.get(reader.user, {})
        of_user.pop(reader, None)
        if not of_user:
            self._by_user.pop(reader.user, None)

    def _on_revoked(self, users: Collection[str] | None, deleted: Collection[str]) -> None:
        names = self._by_user if users is None else users
        affected = [reader for user in names for reader in self._by_user.get(user, ())]
        for reader in affected:
            if reader.user in deleted:  # a later user with the same name is someone else
                self.assign(reader, "")
                reader.is_deleted = True
            elif not reader.user:
                self.assign(reader, self._user_of_certificate(reader.call))
            if self._auth.enabled:
                reader.stream.suspend()
                self._suspended[reader] = None
        if self._suspended and not self._is_rechecking:
            self._is_rechecking = True
            self._scheduler.add(self._recheck())

    def _recheck(self) -> Steps[None]:
        while self._suspended:
            for count, reader in enumerate(list(self._suspended), 1):
                if reader in self._suspended:  # otherwise it was closed meanwhile
                    del self._suspended[reader]
                    yield from reader.stream.recheck()
                if count % STREAMS_PER_STEP == 0:
                    yield
        self._is_rechecking = False


class GuardedCall(ForwardedCall):
    """A server stream that needs one permission for as long as it is open. Without it, the call fails."""

    __slots__ = ("_denial", "_guard", "_is_closed", "_readers")

    def __init__(self, readers: Readers, call: Call) -> None:
        super().__init__(call)
        self._readers = readers
        self._guard: tuple[Reader, IdentityCheck] | None = None
        self._denial: Status | None = None
        self._is_closed = False

    def require(self, check: IdentityCheck, user: str) -> None:
        """Require from now on that `user` passes `check`. Call it once, when the caller is authorised."""
        if not self._is_closed:
            reader = self._readers.enter(self._call, self)
            self._readers.assign(reader, user)
            self._guard = reader, check

    def on_closed(self) -> None:
        self._is_closed = True
        if self._guard is not None:
            self._readers.leave(self._guard[0])
            self._guard = None

    @property
    def identity(self) -> Any:
        """After `require` it is never outdated, so later checks need no token."""
        return self._call.identity if self._guard is None else self._guard[0].identity

    @identity.setter
    def identity(self, found: Any) -> None:
        self._call.identity = found

    def suspend(self) -> None:
        if self._guard is not None and self._denial is None:
            reader, check = self._guard
            self._denial = reader.denial(check)

    def recheck(self) -> Steps[None]:
        if self._denial is not None:
            reject(self._call, self._denial)
        yield from ()

    def fail(self, code: Code, text: str) -> None:
        self._call.fail(*(self._denial or (code, text)))

    def send(self, message: bytes) -> bool:
        return self._denial is None and self._call.send(message)

    def send_counted(self, message: bytes, release: Release) -> bool:
        if self._denial is None:
            return self._call.send_counted(message, release)
        release(len(message))
        return False

    def finish(self) -> None:
        if self._denial is None:
            self._call.finish()
        else:
            reject(self._call, self._denial)

"""Passwords and tokens on one member: where passwords are checked, and how long tokens are valid."""

from __future__ import annotations

import asyncio
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import bcrypt
import pytest

from raftkv.fair_queue import FairQueue
from raftkv.observability.limit_hits import HITS, Limit
from raftkv.pb import auth_pb2, peer_pb2, rpc_pb2
from raftkv.server.callbacks import is_abandoned
from raftkv.server.errors import NodeError, NoLeaderInTime, RequestTimedOut, Stopped, TooManyRequests
from raftkv.server.security import authenticator as module
from raftkv.server.security.authenticator import Authenticator, PasswordTooLong
from raftkv.state.apply.batch import Kind
from raftkv.state.auth.errors import (
    AuthError,
    AuthFailed,
    AuthNotEnabled,
    AuthOldRevision,
    InvalidAuthToken,
    PasswordlessUser,
)
from raftkv.state.auth.identity import NO_IDENTITY, Identity
from raftkv.state.auth.tokens import SimpleTokens
from tests.support.patience import PATIENCE_S

TTL_S = 300
MAX_WAITING = 500
EXPIRES_S = 7.0
REVISION = 44
"""Of the key-value store, in headers."""


class FakeAuth:
    """Users by name."""

    def __init__(self) -> None:
        self.enabled = True
        self.revision = 5
        self.tokens = SimpleTokens()
        self.users: dict[str, auth_pb2.User] = {}

    def user(self, name: str) -> auth_pb2.User | None:
        return self.users.get(name)

    def add(self, name: str, password: bytes, no_password: bool = False) -> None:
        options = auth_pb2.UserAddOptions(no_password=no_password)
        self.users[name] = auth_pb2.User(name=name.encode(), password=password, options=options)


class FakeNode:
    """Applies each proposal in the next loop iteration, at the next index."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.auth = FakeAuth()
        self.applier = SimpleNamespace(index=10)
        self.config = SimpleNamespace(
            auth_token_ttl_s=TTL_S, bcrypt_cost=4, request_timeout_s=EXPIRES_S, max_waiting_requests=MAX_WAITING
        )
        self.clock = 100.0
        self.read_error: NodeError | None = None
        self.proposal_error: NodeError | None = None
        self.proposed: list[peer_pb2.Authentication] = []
        self.before_apply: Callable[[], None] = lambda: None

    def now(self) -> float:
        return self.clock

    def linearizable(self, read: Callable[[Any, Any], None], context: Any) -> None:
        self.loop.call_soon(read, context, self.read_error)

    def propose(self, kind: int, message: bytes, finish: Callable[[Any, Any], None], context: Any) -> None:
        assert kind == Kind.AUTHENTICATE
        self.loop.call_soon(self._apply, message, finish, context)

    def _apply(self, message: bytes, finish: Callable[[Any, Any], None], context: Any) -> None:
        request = peer_pb2.Authentication.FromString(message)
        self.proposed.append(request)
        self.before_apply()
        self.applier.index += 1
        if self.proposal_error is not None:
            finish(context, self.proposal_error)
        elif request.auth_revision != self.auth.revision:
            finish(context, AuthOldRevision())
        else:
            token = f"{request.nonce}.{self.applier.index}" if request.nonce else ""
            if token:
                self.auth.tokens.assign(token, request.name)
            finish(context, (REVISION, rpc_pb2.AuthenticateResponse(token=token).SerializeToString()))


class FakeSigned:
    """Signed tokens without a signature."""

    def sign(self, user: str, auth_revision: int) -> str:
        return f"{user} as of {auth_revision}"

    def verify(self, token: str) -> Identity:
        match = re.fullmatch(r"(\w+) as of (\d+)", token)
        if match is None:
            raise InvalidAuthToken
        return Identity(match[1], int(match[2]))


def new_authenticator(node: Any, signed: FakeSigned | None = None) -> Authenticator:
    loop: Any = SimpleNamespace(
        time=node.now, create_future=node.loop.create_future, run_in_executor=node.loop.run_in_executor
    )
    return Authenticator(loop, node.config, node.auth, node.applier, node.propose, node.linearizable, signed)


@pytest.fixture
async def node() -> FakeNode:
    node = FakeNode()
    node.auth.add("alice", bcrypt.hashpw(b"right", bcrypt.gensalt(4)))
    return node


@pytest.fixture
def authenticator(node: FakeNode) -> Iterator[Authenticator]:
    with closing(new_authenticator(node)) as authenticator:
        yield authenticator


def _found(authenticator: Authenticator, token: str) -> list[Any]:
    """The results so far; later ones are appended."""
    found: list[Any] = []
    authenticator.identify(token, lambda context, result: context.append(result), found)
    return found


async def _rejection(authenticator: Authenticator, name: str, password: str) -> type[Exception]:
    with pytest.raises((AuthError, NodeError)) as caught:
        await authenticator.authenticate(name, password)
    return caught.type


# --- passwords --------------------------------------------------------------------------------------------------------


async def test_correct_password_yields_token(authenticator: Authenticator, node: Any) -> None:
    """AU-40, AU-43. A token is sixteen letters and the index that created it, and is valid immediately on this
    member."""
    revision, token = await authenticator.authenticate("alice", "right")
    assert revision == REVISION
    assert re.fullmatch(r"[A-Za-z]{16}\.11", token)
    assert _found(authenticator, token) == [Identity("alice", 5)]
    others = {(await authenticator.authenticate("alice", "right"))[1].partition(".")[0] for _ in range(20)}
    assert len(others) == 20
    (first, *_) = node.proposed
    assert (first.name, first.auth_revision) == ("alice", 5)


async def test_unknown_name_costs_as_much_as_a_wrong_password(
    authenticator: Authenticator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """AU-40: or the time would reveal which names exist."""
    costs: list[bytes] = []
    check = bcrypt.checkpw

    def counted(password: bytes, hashed: bytes) -> bool:
        matches = check(password, hashed)
        costs.append(hashed[4:6])
        return matches

    monkeypatch.setattr(bcrypt, "checkpw", counted)
    for name, password in (("alice", "wrong"), ("nobody", "right"), ("nobody", "")):
        assert await _rejection(authenticator, name, password) is AuthFailed
    assert costs == [b"04"] * 3


async def test_login_waiting_for_read_index_is_abandoned_with_its_client(
    authenticator: Authenticator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A member with a full disk may serve no reads for days while clients keep retrying: see `Reads`."""
    waiting: list[Any] = []
    monkeypatch.setattr(authenticator, "_linearizable", lambda *calls: waiting.append(calls))
    call: Any = SimpleNamespace(cancelled=False)
    login = asyncio.ensure_future(authenticator.authenticate("alice", "right", call))
    await asyncio.sleep(0)
    [(read, context)] = waiting
    call.cancelled = True
    assert is_abandoned(context)
    read(context, RequestTimedOut())
    with pytest.raises(RequestTimedOut):
        await login


async def test_rejected_logins_are_not_proposed(authenticator: Authenticator, node: Any) -> None:
    """AU-40, AU-22."""
    node.auth.add("passwordless", b"", no_password=True)
    node.auth.add("emptied", b"")
    node.auth.add("odd", b"not made by bcrypt")
    assert await _rejection(authenticator, "alice", "wrong") is AuthFailed
    assert await _rejection(authenticator, "alice", "") is AuthFailed
    assert await _rejection(authenticator, "nobody", "right") is AuthFailed
    assert await _rejection(authenticator, "emptied", "") is AuthFailed
    assert await _rejection(authenticator, "odd", "not made by bcrypt") is AuthFailed
    assert await _rejection(authenticator, "passwordless", "") is PasswordlessUser
    node.auth.enabled = False
    assert await _rejection(authenticator, "alice", "right") is AuthNotEnabled
    assert node.proposed == []


@pytest.mark.parametrize(
    ("cost", "configured", "compared"), [(16, 4, True), (17, 4, False), (17, 17, True), (31, 4, False)]
)
async def test_hash_with_excessive_cost_matches_no_password(
    authenticator: Authenticator,
    node: Any,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    cost: int,
    configured: int,
    compared: bool,
) -> None:
    """AU-20. Clients may supply a hash of any cost. A login would then occupy a thread for days, which not even process
    exit can interrupt."""
    calls: list[bytes] = []
    monkeypatch.setattr(module, "_password_matches", lambda _password, hashed: not calls.append(hashed))
    hashed = b"$2a$%02d$" % cost + bcrypt.hashpw(b"right", bcrypt.gensalt(4))[7:]
    node.config.bcrypt_cost = configured
    node.auth.add("patient", hashed)
    if compared:
        await authenticator.authenticate("patient", "right")
    else:
        assert await _rejection(authenticator, "patient", "right") is AuthFailed
    assert calls == ([hashed] if compared else [])
    assert ("too high" in caplog.text) is not compared
    assert hashed.decode()[7:] not in caplog.text


@pytest.mark.parametrize(
    "hashed",
    [
        *(b"", b"$2a$04$", b"$2a$04$abc", b"$2a$04$" + b"." * 52, b"$2a$04$" + b"." * 54, b"$2a$4$" + b"." * 53),
        *(b"$2c$04$" + b"." * 53, b"$2a$04$" + b"\xff" * 53, b"$2a$04$" + b"." * 53 + b"\n", b"\xff" * 60),
    ],
)
async def test_malformed_hash_is_not_passed_to_bcrypt(
    authenticator: Authenticator, node: Any, monkeypatch: pytest.MonkeyPatch, hashed: bytes
) -> None:
    """AU-22. Some versions of the library kill the thread without an Exception, so the call would get no response."""
    monkeypatch.setattr(module.bcrypt, "checkpw", lambda *_: pytest.fail("bcrypt was called"))
    node.auth.add("odd", hashed)
    assert await _rejection(authenticator, "odd", "") is AuthFailed


async def test_read_index_and_proposal_errors_reach_the_client(authenticator: Authenticator, node: Any) -> None:
    """AU-41."""
    node.read_error = RequestTimedOut()
    assert await _rejection(authenticator, "alice", "wrong") is RequestTimedOut
    node.read_error = None
    node.proposal_error = NoLeaderInTime()
    assert await _rejection(authenticator, "alice", "right") is NoLeaderInTime


async def test_bcrypt_never_runs_on_the_event_loop(
    authenticator: Authenticator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It takes tens of milliseconds, during which no other request would be served."""
    threads: list[threading.Thread] = []

    def recording(function: Callable[..., Any]) -> Callable[..., Any]:
        def record(*arguments: Any) -> Any:
            threads.append(threading.current_thread())
            return function(*arguments)

        return record

    monkeypatch.setattr(module.bcrypt, "checkpw", recording(bcrypt.checkpw))
    monkeypatch.setattr(module.bcrypt, "hashpw", recording(bcrypt.hashpw))
    threads.clear()
    await authenticator.authenticate("alice", "right")
    await authenticator.hash("another")
    assert len(threads) == 2
    assert threading.main_thread() not in threads


async def test_password_is_hashed_with_configured_cost_in_etcd_format(authenticator: Authenticator, node: Any) -> None:
    """AU-20, AU-50."""
    for cost in (4, 5):
        node.config.bcrypt_cost = cost
        for password in ("", "secret", "x" * 72, "ü" * 36, "with\0zero"):
            hashed = await authenticator.hash(password)
            assert hashed.startswith(b"$2a$%02d$" % cost)
            assert bcrypt.checkpw(password.encode(), hashed)
    assert await authenticator.hash("secret") != await authenticator.hash("secret"), "salted"
    for password in ("x" * 73, "ü" * 37):
        with pytest.raises(PasswordTooLong, match="bcrypt: password length exceeds 72 bytes"):
            await authenticator.hash(password)


async def test_password_bytes_beyond_72_are_ignored(authenticator: Authenticator, node: Any) -> None:
    """As in etcd: older versions accepted longer passwords."""
    node.auth.add("long", bcrypt.hashpw(b"x" * 72, bcrypt.gensalt(4)))
    await authenticator.authenticate("long", "x" * 80)
    assert await _rejection(authenticator, "long", "x" * 71) is AuthFailed


async def test_password_is_rechecked_if_auth_revision_changes(authenticator: Authenticator, node: Any) -> None:
    """AU-41."""

    def change() -> None:
        node.before_apply = lambda: None
        node.auth.add("alice", bcrypt.hashpw(b"new", bcrypt.gensalt(4)))
        node.auth.revision += 1

    node.before_apply = change
    assert await _rejection(authenticator, "alice", "right") is AuthFailed
    assert len(node.auth.tokens) == 0
    node.auth.add("alice", bcrypt.hashpw(b"right", bcrypt.gensalt(4)))

    def change_another() -> None:
        node.before_apply = lambda: None
        node.auth.revision += 1

    node.before_apply = change_another
    _, token = await authenticator.authenticate("alice", "right")
    assert _found(authenticator, token) == [Identity("alice", node.auth.revision)]
    assert [each.auth_revision for each in node.proposed] == [5, 6, 7]


async def test_rechecking_stops_at_request_timeout(authenticator: Authenticator, node: Any) -> None:
    def change() -> None:
        node.auth.revision += 1
        node.clock += 1

    node.before_apply = change
    assert await _rejection(authenticator, "alice", "right") is RequestTimedOut
    assert len(node.proposed) == EXPIRES_S


async def test_logins_beyond_queue_limit_are_rejected(
    authenticator: Authenticator, node: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G-55: calls with a token are served meanwhile."""
    monkeypatch.setattr(authenticator, "_thread_queue", FairQueue(module.THREADS, 3))
    release = threading.Event()

    def slow(_password: bytes, _kept: bytes) -> bool:
        return release.wait(PATIENCE_S)

    monkeypatch.setattr(module, "_password_matches", slow)
    tries = [asyncio.ensure_future(authenticator.authenticate("alice", "right")) for _ in range(6)]
    done, pending = await asyncio.wait(tries, return_when=asyncio.FIRST_COMPLETED)
    assert [type(each.exception()) for each in done] == [TooManyRequests]
    node.auth.tokens.assign("known.1", "alice")
    assert _found(authenticator, "known.1") == [Identity("alice", 5)]
    release.set()
    await asyncio.gather(*pending)
    await authenticator.authenticate("alice", "right")


async def test_closed_authenticator_starts_no_work(authenticator: Authenticator) -> None:
    authenticator.close()
    assert await _rejection(authenticator, "alice", "right") is Stopped
    with pytest.raises(Stopped):
        await authenticator.hash("secret")


# --- simple tokens ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "token",
    [
        *("", ".", "x", "x.", "x.10", "x.-1", "x.0", "x.1x", "x.\u0661\u0661\u0661", "x.+99", "x.99 ", "99"),
        *("x." + "9" * 20, "x." + "9" * 26, "x." + "9" * 10_000, "\udcff.\udcff"),
    ],
)
async def test_malformed_token_is_rejected_immediately(authenticator: Authenticator, token: str) -> None:
    """AU-47. Only a token with a future index is worth waiting for."""
    (rejection,) = _found(authenticator, token)
    assert isinstance(rejection, InvalidAuthToken)


async def test_token_from_another_member_waits_until_its_entry_is_applied(
    authenticator: Authenticator, node: Any
) -> None:
    """AU-44."""
    order: list[tuple[str, Any]] = []

    def identify(token: str) -> None:
        authenticator.identify(token, lambda context, found: order.append((context, found)), token)

    for token in ("b.12", "a.13", "b.12", "a.12", "never.13"):
        identify(token)
    node.applier.index = 11
    authenticator.on_applied(11)
    assert order == []
    node.auth.tokens.assign("a.12", "alice")
    node.auth.tokens.assign("b.12", "bob")
    node.applier.index = 12
    authenticator.on_applied(12)
    assert order == [("b.12", ("bob", 5)), ("b.12", ("bob", 5)), ("a.12", ("alice", 5))]
    node.auth.tokens.assign("a.13", "anna")
    node.auth.revision = 6
    node.applier.index = 20
    authenticator.on_applied(20)
    assert order[3] == ("a.13", ("anna", 6))
    assert order[4][0] == "never.13"
    assert isinstance(order[4][1], InvalidAuthToken)


async def test_waiting_tokens_beyond_limit_are_rejected(authenticator: Authenticator, node: Any) -> None:
    """G-55. A client can name entries that never arrive. A known token need not wait."""
    node.config.max_waiting_requests = 6
    waiting = [_found(authenticator, f"made-up.{each}") for each in range(90, 93)]
    (rejection,) = _found(authenticator, "made-up.93")
    assert isinstance(rejection, TooManyRequests)
    assert waiting == [[], [], []]
    node.auth.tokens.assign("known.1", "alice")
    assert _found(authenticator, "known.1") == [Identity("alice", 5)]
    node.applier.index = 90
    authenticator.on_applied(90)
    assert _found(authenticator, "made-up.94") == []


async def test_disabling_auth_releases_waiting_tokens(authenticator: Authenticator, node: Any) -> None:
    """AU-13."""
    waiting = [_found(authenticator, token) for token in ("x.12", "x.99")]
    node.auth.enabled = False
    node.applier.index = 12
    authenticator.on_applied(12)
    assert waiting == [[NO_IDENTITY], [NO_IDENTITY]]


async def test_waiting_tokens_time_out(authenticator: Authenticator, node: Any) -> None:
    """G-50, G-56."""
    first = _found(authenticator, "x.99")
    node.clock += EXPIRES_S - 1
    second = _found(authenticator, "x.98")
    authenticator.on_tick(node.clock)
    assert (first, second) == ([], [])
    node.clock += 1
    authenticator.on_tick(node.clock)
    assert isinstance(first[0], InvalidAuthToken)
    assert second == []
    authenticator.fail_all(Stopped())
    assert isinstance(second[0], Stopped)
    node.applier.index = 100
    authenticator.on_applied(100)
    assert (len(first), len(second)) == (1, 1)


async def test_a_linearizable_read_decides_the_tokens_that_came_before_it(
    authenticator: Authenticator, node: Any
) -> None:
    """AU-44, AU-47."""
    lagging, lost = _found(authenticator, "lagging.12"), _found(authenticator, "lost.99")
    node.read_error = RequestTimedOut()
    authenticator.on_tick(node.clock)
    await asyncio.sleep(0)
    assert (lagging, lost) == ([], []), "without a quorum nothing is known"
    node.read_error = None
    authenticator.on_tick(node.clock)
    later = _found(authenticator, "later.13")
    node.auth.tokens.assign("lagging.12", "alice")
    node.applier.index = 12
    await asyncio.sleep(0)
    assert (lagging, later) == ([Identity("alice", 5)], [])
    assert isinstance(lost[0], InvalidAuthToken)


async def test_token_expires_unless_used(authenticator: Authenticator, node: Any) -> None:
    """AU-43."""
    _, token = await authenticator.authenticate("alice", "right")
    _, idle = await authenticator.authenticate("alice", "right")
    authenticator.on_tick(node.clock)
    for _ in range(3):
        node.clock += TTL_S - 10
        authenticator.on_tick(node.clock)
        assert _found(authenticator, token) == [Identity("alice", 5)]
    assert isinstance(_found(authenticator, idle)[0], InvalidAuthToken)
    assert len(node.auth.tokens) == 1, "expired tokens are freed"
    node.clock += TTL_S + 1
    assert isinstance(_found(authenticator, token)[0], InvalidAuthToken)
    authenticator.on_tick(node.clock)
    assert len(node.auth.tokens) == 0


# --- signed tokens ----------------------------------------------------------------------------------------------------


async def test_signed_tokens_are_issued_and_verified_locally(node: Any) -> None:
    """AU-45, AU-46."""
    with closing(new_authenticator(node, FakeSigned())) as authenticator:
        assert await authenticator.authenticate("alice", "right") == (REVISION, "alice as of 5")
        assert node.proposed[0].nonce == ""
        assert len(node.auth.tokens) == 0
        node.auth.revision = 9
        assert _found(authenticator, "alice as of 5") == [Identity("alice", 5)]
        for token in ("x", "x.99", ""):
            (rejection,) = _found(authenticator, token)
            assert isinstance(rejection, InvalidAuthToken)


# --- a fleet logs in ------------------------------------------------------------------------------------------------


@pytest.fixture
def checked(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The passwords that bcrypt has checked."""
    passwords, matches = [], module._password_matches
    monkeypatch.setattr(module, "_password_matches", lambda raw, hashed: passwords.append(raw) or matches(raw, hashed))
    return passwords


async def test_burst_of_logins_waits_and_shares_a_check(authenticator: Authenticator, checked: list[bytes]) -> None:
    callers: list[Any] = [SimpleNamespace(flow=number, cancelled=False) for number in range(MAX_WAITING)]
    logins = await asyncio.gather(*(authenticator.authenticate("alice", "right", each) for each in callers))
    assert len({token for _, token in logins}) == MAX_WAITING
    assert len(checked) <= module.THREADS


async def test_only_the_current_password_is_remembered(
    authenticator: Authenticator, node: Any, checked: list[bytes]
) -> None:
    node.auth.add("bob", bcrypt.hashpw(b"other", bcrypt.gensalt(4)))
    await authenticator.authenticate("alice", "right")
    for name, password in (("alice", "wrong"), ("alice", "wrong"), ("bob", "right")):
        assert await _rejection(authenticator, name, password) is AuthFailed
    node.auth.add("alice", bcrypt.hashpw(b"new", bcrypt.gensalt(4)))
    assert await _rejection(authenticator, "alice", "right") is AuthFailed
    assert checked == [b"right", b"wrong", b"wrong", b"right", b"right"]


async def test_remembered_passwords_are_bounded(
    authenticator: Authenticator, node: Any, checked: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MAX_REMEMBERED", 1)
    node.auth.add("bob", bcrypt.hashpw(b"other", bcrypt.gensalt(4)))
    for name, password in (("alice", "right"), ("bob", "other"), ("bob", "other"), ("alice", "right")):
        await authenticator.authenticate(name, password)
    assert checked == [b"right", b"other", b"right"]


async def test_login_beyond_the_queue_is_counted(authenticator: Authenticator) -> None:
    before = HITS.counts[Limit.LOGINS]
    logins = [authenticator.authenticate("alice", "right") for _ in range(module.THREADS + MAX_WAITING + 1)]
    tasks, all_arrived = [asyncio.create_task(each) for each in logins], threading.Event()
    for _ in range(module.THREADS):  # so that no login finishes before the last one arrives
        authenticator._threads.submit(all_arrived.wait, 30)
    tasks[-1].add_done_callback(lambda _: all_arrived.set())
    *admitted, last = await asyncio.gather(*tasks, return_exceptions=True)
    assert {type(each) for each in admitted} == {tuple}
    assert (type(last), HITS.counts[Limit.LOGINS]) == (TooManyRequests, before + 1)


# --- one connection's flood -----------------------------------------------------------------------------------------


async def test_flood_of_logins_does_not_lock_out_another_connection(
    authenticator: Authenticator, monkeypatch: pytest.MonkeyPatch
) -> None:
    release, checked = threading.Event(), []

    def slow(password: bytes, _hashed: bytes) -> bool:
        checked.append(password)
        return release.wait(PATIENCE_S) and password == b"right"

    monkeypatch.setattr(module, "_password_matches", slow)
    greedy: Any = SimpleNamespace(flow="greedy", cancelled=False)
    other: Any = SimpleNamespace(flow="other", cancelled=False)
    count = module.THREADS + MAX_WAITING + 1
    flood = [asyncio.ensure_future(authenticator.authenticate("alice", "wrong", greedy)) for _ in range(count)]
    login = asyncio.ensure_future(authenticator.authenticate("alice", "right", other))
    await asyncio.wait(flood, return_when=asyncio.FIRST_COMPLETED)
    greedy.cancelled = True
    release.set()
    assert (await login)[0] == REVISION
    await asyncio.gather(*flood, return_exceptions=True)
    assert checked.count(b"wrong") == module.THREADS


async def test_forged_tokens_do_not_lock_out_another_connection(authenticator: Authenticator) -> None:
    rejected: list[str] = []
    for flow in ["greedy"] * (MAX_WAITING // 2 + 1) + ["other"]:
        caller: Any = SimpleNamespace(flow=flow, cancelled=False)
        authenticator.identify("made-up.99", lambda context, _error: rejected.append(context), flow, caller)
    assert rejected == ["greedy"]


@pytest.mark.parametrize("hashed", [b"$2b$03$" + b"." * 53, b"$2b$04$" + b"!" * 53], ids=["cost", "salt"])
def test_hash_that_bcrypt_rejects_matches_no_password(hashed: bytes) -> None:
    assert not module._password_matches(b"", hashed)
    assert not module._password_matches(hashed, hashed)

"""What a failed call means for the data. The histories of `make chaos` test the same with real members."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from itertools import chain, repeat

import pytest

from raftkv.client import Alarm, AsyncClient, Client, OutcomeUnknown, Refused, Unavailable
from raftkv.client._errors import Outcome, outcome_of
from raftkv.client._io.aio import AsyncMember
from raftkv.client._io.blocking import Member
from raftkv.client._methods import AUTHENTICATE
from raftkv.rpc.causes import TEXT_NOT_SENT
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.grpc.client_call import Metadata
from tests.support.patience import EXPIRES_S, PATIENCE_S

DOWN = RpcError(Code.UNAVAILABLE, f"{TEXT_NOT_SENT}: connection refused")
BEHIND = RpcError(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")
NO_LEADER = RpcError(Code.UNAVAILABLE, "etcdserver: no leader")
TIMEOUT = RpcError(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
LEARNER = RpcError(Code.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner")


@pytest.mark.parametrize(
    ("code", "text"),
    [
        (Code.UNAVAILABLE, "there is no connection available: connection refused"),
        (Code.UNAVAILABLE, "etcdserver: no leader"),
        (Code.INVALID_ARGUMENT, "etcdserver: key is not provided"),
        (Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests"),
        (Code.UNKNOWN, "etcdserver: too many requests"),  # G-55: what the real server sends
        (Code.UNKNOWN, "raft proposal dropped"),
        (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"),
        (Code.UNIMPLEMENTED, "unknown method"),
    ],
)
def test_errors_that_guarantee_no_effect(code: Code, text: str) -> None:
    assert outcome_of(RpcError(code, text)) is not Outcome.UNKNOWN


@pytest.mark.parametrize(
    ("code", "text"),
    [
        (Code.UNAVAILABLE, "etcdserver: request timed out"),
        (Code.UNAVAILABLE, "etcdserver: request timed out, possibly due to previous leader failure"),
        (Code.UNAVAILABLE, "etcdserver: leader changed"),
        (Code.UNAVAILABLE, "etcdserver: server stopped"),
        (Code.UNAVAILABLE, "error reading from server: connection lost"),
        (Code.DEADLINE_EXCEEDED, "context deadline exceeded"),
        (Code.CANCELLED, "etcdserver: request canceled"),
        (Code.INTERNAL, ""),
    ],
)
def test_errors_with_an_unknown_outcome(code: Code, text: str) -> None:
    assert outcome_of(RpcError(code, text)) is Outcome.UNKNOWN


def script(monkeypatch: pytest.MonkeyPatch, **outcomes: Iterable[RpcError | None]) -> None:
    """Sets each member's outcomes for successive calls. None means an empty response."""
    left = {host: iter(each) for host, each in outcomes.items()}

    def unary(member: Member, *_call: object) -> bytes:
        outcome = next(left[member.endpoint.host])
        if outcome is not None:
            raise outcome
        return b""

    monkeypatch.setattr(Member, "unary", unary)


def test_learner_rejection_does_not_end_retries_while_a_voter_is_down(monkeypatch: pytest.MonkeyPatch) -> None:
    script(monkeypatch, voter=[DOWN, None], learner=repeat(LEARNER))
    Client(["voter", "learner"]).put("a", "1")
    with pytest.raises(Refused, match="learner"):
        Client("learner").put("a", "1")


def test_lagging_member_does_not_fail_a_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    """It has not yet seen the revision that another member returned for the previous page."""
    script(monkeypatch, behind=[BEHIND, BEHIND], other=[None, BEHIND])
    client = Client(["behind", "other"])
    assert client.range(revision=5, serializable=True) == ()
    with pytest.raises(Refused, match="future"):
        client.range(revision=5, serializable=True)


def test_a_first_call_waits_for_a_leader_although_another_member_is_down(monkeypatch: pytest.MonkeyPatch) -> None:
    script(monkeypatch, up=[NO_LEADER, None], down=repeat(DOWN))
    Client(["up", "down"]).put("a", "1")


def test_idempotent_write_without_a_response_has_an_unknown_outcome(monkeypatch: pytest.MonkeyPatch) -> None:
    script(monkeypatch, host=chain([TIMEOUT], repeat(DOWN)))
    with pytest.raises(OutcomeUnknown):
        Client("host", timeout=EXPIRES_S).maintenance.disarm(Alarm(1, "NOSPACE"))
    script(monkeypatch, host=chain([TIMEOUT], repeat(DOWN)))
    with pytest.raises(Unavailable):
        Client("host", timeout=EXPIRES_S).get("a")


def test_one_member_at_a_time_is_defragmented(monkeypatch: pytest.MonkeyPatch) -> None:
    """etcd blocks all other calls meanwhile, so two busy members would stall the cluster."""
    script(monkeypatch, slow=[TIMEOUT], other=[None])
    with pytest.raises(OutcomeUnknown):
        Client(["slow", "other"]).maintenance.defragment()


def test_call_times_out_while_another_call_logs_in(monkeypatch: pytest.MonkeyPatch) -> None:
    has_started, may_continue = threading.Event(), threading.Event()

    def unary(*_call: object) -> bytes:
        has_started.set()
        may_continue.wait(60)
        raise DOWN

    monkeypatch.setattr(Member, "unary", unary)
    client = Client("host", user="ann:secret", timeout=60)
    with ThreadPoolExecutor() as threads:
        threads.submit(client.get, "a")
        has_started.wait(60)
        hasty = threads.submit(client.with_timeout(EXPIRES_S).get, "a")
        try:
            with pytest.raises(Unavailable):
                hasty.result(PATIENCE_S)
        finally:
            may_continue.set()


async def test_concurrent_calls_share_one_login_attempt(monkeypatch: pytest.MonkeyPatch) -> None:
    """Sequential attempts would take longer than the timeout."""
    logins = []

    async def unary(_member: AsyncMember, path: bytes, *_call: object) -> bytes:
        await asyncio.sleep(0)
        if path == AUTHENTICATE.path:
            logins.append(path)
            raise RpcError(Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
        return b""

    monkeypatch.setattr(AsyncMember, "unary", unary)
    client = AsyncClient("host", user="ann:secret")
    await asyncio.gather(*(client.get("a") for _ in range(10)))
    assert len(logins) == 1


def test_a_retried_login_does_not_carry_the_token_that_it_replaces(monkeypatch: pytest.MonkeyPatch) -> None:
    outcomes = iter([RpcError(Code.UNAUTHENTICATED, "etcdserver: invalid auth token"), NO_LEADER])
    sent = []

    def unary(_member: Member, path: bytes, _message: bytes, _timeout_s: float, metadata: Metadata) -> bytes:
        sent.append((path == AUTHENTICATE.path, dict(metadata).get("token")))
        if (outcome := next(outcomes, None)) is not None:
            raise outcome
        return b""

    monkeypatch.setattr(Member, "unary", unary)
    Client("host", user="ann:secret", token="expired", timeout=PATIENCE_S).get("a")
    assert sent == [(False, "expired"), (True, None), (True, None), (False, None)]

"""What a failed call means for the data. The histories of `make chaos` test the same with real members."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from itertools import chain, repeat

import pytest

from raftkv.client import Alarm, AsyncClient, Client, OutcomeUnknown, Refused, Unavailable
from raftkv.client._errors import TEXT_NOT_SENT, Outcome, outcome_of
from raftkv.client._io.aio import AsyncMember
from raftkv.client._io.blocking import Member
from raftkv.client._methods import AUTHENTICATE
from raftkv.rpc.codes import Code, RpcError

DOWN = RpcError(Code.UNAVAILABLE, f"{TEXT_NOT_SENT}: connection refused")
BEHIND = RpcError(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")
NO_LEADER = RpcError(Code.UNAVAILABLE, "etcdserver: no leader")
SILENCE = RpcError(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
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
def test_surely_without_effect(code: Code, text: str) -> None:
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
def test_perhaps_done(code: Code, text: str) -> None:
    assert outcome_of(RpcError(code, text)) is Outcome.UNKNOWN


def script(monkeypatch: pytest.MonkeyPatch, **outcomes: Iterable[RpcError | None]) -> None:
    """What each member answers to one call after the other. None: an empty message."""
    left = {host: iter(each) for host, each in outcomes.items()}

    def unary(member: Member, *_call: object) -> bytes:
        outcome = next(left[member.endpoint.host])
        if outcome is not None:
            raise outcome
        return b""

    monkeypatch.setattr(Member, "unary", unary)


def test_a_learner_does_not_speak_for_a_member_that_is_down(monkeypatch: pytest.MonkeyPatch) -> None:
    script(monkeypatch, voter=[DOWN, None], learner=repeat(LEARNER))
    Client(["voter", "learner"]).put("a", "1")
    with pytest.raises(Refused, match="learner"):
        Client("learner").put("a", "1")


def test_a_member_that_is_behind_does_not_end_a_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    """It has not seen the revision yet that another member named on the page before."""
    script(monkeypatch, behind=[BEHIND, BEHIND], other=[None, BEHIND])
    client = Client(["behind", "other"])
    assert client.range(revision=5, serializable=True) == ()
    with pytest.raises(Refused, match="future"):
        client.range(revision=5, serializable=True)


def test_a_first_call_waits_for_a_leader_although_another_member_is_down(monkeypatch: pytest.MonkeyPatch) -> None:
    script(monkeypatch, up=[NO_LEADER, None], down=repeat(DOWN))
    Client(["up", "down"]).put("a", "1")


def test_a_change_that_may_be_repeated_is_open_without_an_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    script(monkeypatch, host=chain([SILENCE], repeat(DOWN)))
    with pytest.raises(OutcomeUnknown):
        Client("host", timeout=0.1).maintenance.disarm(Alarm(1, "NOSPACE"))
    script(monkeypatch, host=chain([SILENCE], repeat(DOWN)))
    with pytest.raises(Unavailable):
        Client("host", timeout=0.1).get("a")


def test_one_member_at_a_time_is_defragmented(monkeypatch: pytest.MonkeyPatch) -> None:
    """etcd answers nothing else meanwhile: with two busy members a cluster would stand still."""
    script(monkeypatch, slow=[SILENCE], other=[None])
    with pytest.raises(OutcomeUnknown):
        Client(["slow", "other"]).maintenance.defragment()


def test_a_call_waits_no_longer_than_it_may_while_another_one_logs_in(monkeypatch: pytest.MonkeyPatch) -> None:
    has_begun, goes_on = threading.Event(), threading.Event()

    def unary(*_call: object) -> bytes:
        has_begun.set()
        goes_on.wait(60)
        raise DOWN

    monkeypatch.setattr(Member, "unary", unary)
    client = Client("host", user="ann:secret", timeout=60)
    with ThreadPoolExecutor() as threads:
        threads.submit(client.get, "a")
        has_begun.wait(60)
        hasty = threads.submit(client.with_timeout(0.05).get, "a")
        try:
            with pytest.raises(Unavailable):
                hasty.result(20)
        finally:
            goes_on.set()


def test_many_calls_ask_only_once_whether_authentication_is_off(monkeypatch: pytest.MonkeyPatch) -> None:
    """One after the other they would take longer than a call may."""
    logins = []

    async def unary(_member: AsyncMember, path: bytes, *_call: object) -> bytes:
        await asyncio.sleep(0)
        if path == AUTHENTICATE.path:
            logins.append(path)
            raise RpcError(Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
        return b""

    async def use() -> None:
        client = AsyncClient("host", user="ann:secret")
        await asyncio.gather(*(client.get("a") for _ in range(10)))

    monkeypatch.setattr(AsyncMember, "unary", unary)
    asyncio.run(use())
    assert len(logins) == 1

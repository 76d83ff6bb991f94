"""Large writes beyond the request budget stay with their clients: they get no flow-control window."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from raftkv.rpc.codes import Code
from raftkv.rpc.http2 import frames
from raftkv.rpc.limits import Limits
from raftkv.rpc.request_budget import FIRST_WINDOW_BYTES, RequestBudget, RequestShare
from tests.unit.rpc.kit import Peer, message, request

BODY = message(bytes(500_000))
BUDGET = 8 * len(BODY)
HOLD = "/test.Echo/Hold"


class Sender(Peer):
    """Its connection may have one BODY in the reserve. The pool holds four."""

    def __init__(self):
        super().__init__(Limits(request_budget_bytes=BUDGET))
        routes = self.service.routes
        routes[HOLD.encode()] = routes[HOLD.encode()]._replace(is_budgeted=True)
        self.budget = self.context.request_budget
        self.sent, self._granted = {}, Counter()

    def begin(self, count=1, path=HOLD):
        """Starts calls, and sends their first windows. Returns their stream ids."""
        started = [2 * (len(self.sent) + number) + 1 for number in range(count)]
        for stream_id in started:
            self.headers(stream_id, request(path))
            self.sent[stream_id] = 0
            self.send_frame(stream_id, FIRST_WINDOW_BYTES)
        return started

    def window(self, stream_id):
        for kind, _, granted_id, payload in self.frames():
            if kind == frames.WINDOW_UPDATE:
                self._granted[granted_id] += int.from_bytes(payload, "big")
        return FIRST_WINDOW_BYTES + self._granted[stream_id] - self.sent[stream_id]

    def send_frame(self, stream_id, size=16_384):
        at = self.sent[stream_id]
        if part := BODY[at : at + min(size, self.window(stream_id))]:
            self.sent[stream_id] += len(part)
            self.data(stream_id, part, end=self.sent[stream_id] == len(BODY))
        return len(part)

    def upload(self, stream_ids):
        """Sends all that the windows allow, in turns. Returns the streams that are complete."""
        while sum(map(self.send_frame, stream_ids)):
            pass
        return [each for each in stream_ids if self.sent[each] == len(BODY)]

    def is_released(self):
        return not any(value for name, value in vars(self.budget).items() if name != "_half_bytes")


def test_streams_start_with_a_small_window():
    _, _, _, settings = Peer(Limits(request_budget_bytes=1), start=False).frames()[0]
    assert dict(frames.parse_settings(settings))[frames.SETTINGS_INITIAL_WINDOW_SIZE] == FIRST_WINDOW_BYTES


def test_a_lone_write_needs_one_more_window():
    sender = Sender()
    assert sender.window(*sender.begin()) > len(BODY)


def test_bytes_that_are_only_announced_keep_nobody_waiting():
    sender = Sender()
    sender.begin(20)
    assert sender.upload(sender.begin())


@pytest.mark.parametrize("ending", ["reply", "fail", "reset"])
def test_next_write_gets_its_window_when_a_call_ends(ending):
    sender = Sender()
    streams = sender.begin(20)
    assert sender.upload(streams) == [1]
    [(call, _)] = sender.service.held
    if ending == "reply":
        call.reply(b"")
    elif ending == "fail":
        call.fail(Code.UNAVAILABLE, "")
    else:
        sender.send(frames.rst_stream(1, frames.ErrorCode.CANCEL))
    assert sender.upload(streams) == [1, 3]
    sender.connection.connection_lost()
    assert sender.is_released()


@pytest.mark.parametrize("seed", range(10))
def test_in_any_order_all_writes_finish_within_the_budget(seed):
    rng, sender = Random(seed), Sender()
    streams = sender.begin(rng.randint(2, 40))
    for _ in range(20_000):
        sender.send_frame(rng.choice(streams), rng.randint(1, FIRST_WINDOW_BYTES))
        assert sender.connection.partial_bytes <= BUDGET + len(streams) * FIRST_WINDOW_BYTES
        if sender.service.held and rng.random() < 0.01:
            call, _ = sender.service.held.pop()
            call.reply(b"")
            streams.remove(call.id)
            if not streams:
                break
    assert (streams, sender.is_released()) == ([], True)


def test_other_calls_of_the_connection_do_not_wait():
    sender = Sender()
    sender.upload(sender.begin(20))
    assert sender.window(*sender.begin()) == 0
    for path in ("/test.Echo/Bidi", "/test.Echo/Unary"):
        assert sender.window(*sender.begin(path=path))
    sender.call(99, bytes(60_000), HOLD)
    assert len(sender.service.held) == 2


def test_writes_that_never_wait_take_no_share():
    sender, small = Sender(), message(bytes(60_000))
    sender.headers(1, request(HOLD))
    for at in range(0, len(small), 16_384):
        sender.data(1, small[at : at + 16_384], end=at + 16_384 >= len(small))
    assert (len(sender.service.held), sender.is_released()) == (1, True)


def test_a_slow_client_keeps_its_turn_and_a_frozen_one_loses_it():
    sender = Sender()
    first, *others = sender.begin(20)
    for _ in range(5):
        sender.send_frame(first, 1)
        sender.budget.on_tick()
        assert sender.upload(others) == []
    sender.budget.on_tick()
    assert sender.upload(others) == [3]
    assert sender.upload([first])


def line_up(sizes):
    """Requests windows for a reserve of 8 bytes. The first letter of a name is the connection."""
    budget, reserved, shares = RequestBudget(16), [], {}
    for name, size in sizes.items():
        shares[name] = RequestShare(name[0], size, lambda is_reserved, name=name: is_reserved and reserved.append(name))
        budget.request_window(shares[name])
    return reserved, lambda name: budget.release(shares[name])


def test_connections_share_the_reserve_and_take_turns():
    names = ["a1", "a2", "a3", "b1", "b2", "c1", "c2", "d1", "d2", "e1", "e2", "f1"]
    reserved, release = line_up(dict.fromkeys(names, 1))
    assert reserved == ["a1", "a2", "b1", "b2", "c1", "c2", "d1", "d2"]
    for name in ("b1", "b2", "a1", "c1"):
        release(name)
    assert reserved[8:] == ["e1", "f1", "a3", "e2"]


def test_request_larger_than_the_reserve_goes_alone():
    reserved, release = line_up({"a": 1, "b": 100, "c": 1})
    release("a")
    assert reserved == ["a", "b"]

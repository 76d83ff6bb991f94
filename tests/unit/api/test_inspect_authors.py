"""A search in the audit log of another member gets the time that it needs."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from raftkv.api.inspect.authors import TIMEOUT_S, Authors
from raftkv.api.inspect.relay import Relay
from raftkv.pb import inspect_pb2
from raftkv.rpc.codes import Code
from tests.unit.api.support import FakeCall, FakeNode

OWN, OTHER = 7, 9


def test_a_search_of_one_other_member_may_take_as_long_as_one_of_all(fake_node: FakeNode) -> None:
    waits_s: list[float] = []
    link = SimpleNamespace(up=True, call=lambda *arguments: waits_s.append(arguments[-1]))
    relay = Relay(OWN, SimpleNamespace(get={OTHER: link}.get))  # type: ignore[arg-type]  # all that it uses
    members = [SimpleNamespace(id=OWN, name="a"), SimpleNamespace(id=OTHER, name="b")]
    authors = Authors(fake_node.context(), OWN, members, relay, None, lambda _: None)  # type: ignore[arg-type]

    for member_id in (OTHER, 0):
        request = inspect_pb2.AuthorsRequest(key=b"k", revisions=[5], member_id=member_id)
        authors.authors(FakeCall(), request, request.SerializeToString())  # type: ignore[arg-type]

    assert waits_s == [TIMEOUT_S, TIMEOUT_S]


def test_the_first_call_with_a_revision_made_it(fake_node: FakeNode) -> None:
    """Others changed nothing, and may have asked another member. Clients keep the last author of a revision."""

    def answer(time: str) -> Any:
        found = inspect_pb2.AuthorsResponse(authors=[inspect_pb2.Author(revision=5, time=time)])
        return SimpleNamespace(up=True, call=lambda *asked: asked[2](None, Code.OK, "", found.SerializeToString()))

    links: Any = {8: answer("12:00:01"), 9: answer("12:00:02")}
    relay = Relay(OWN, links)
    members = [SimpleNamespace(id=member_id, name="") for member_id in (OWN, 8, 9)]
    authors = Authors(fake_node.context(), OWN, members, relay, None, lambda _: None)  # type: ignore[arg-type]
    call: Any = FakeCall()
    authors.authors(call, inspect_pb2.AuthorsRequest(key=b"k", revisions=[5]), b"")
    merged = inspect_pb2.AuthorsResponse.FromString(call.replies[0])
    assert merged.authors[-1].time == "12:00:01"

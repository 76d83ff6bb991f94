"""Inspect.Authors queries the peers and merges their results."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from raftkv.api.inspect.authors import TIMEOUT_S, Authors
from raftkv.api.inspect.relay import Relay
from raftkv.pb import inspect_pb2
from raftkv.rpc.codes import Code
from tests.support.fakes import FakeCall
from tests.unit.api.support import FakeNode

OWN, OTHER = 7, 9


def test_relayed_search_gets_the_full_timeout(fake_node: FakeNode) -> None:
    waits_s: list[float] = []
    link = SimpleNamespace(up=True, call=lambda *arguments: waits_s.append(arguments[-1]))
    relay = Relay(OWN, SimpleNamespace(get={OTHER: link}.get))  # all that it uses
    members = [SimpleNamespace(id=OWN, name="a"), SimpleNamespace(id=OTHER, name="b")]
    fake_node.member_id, fake_node.members = OWN, members
    authors = Authors(fake_node.context(), relay)

    for member_id in (OTHER, 0):
        request = inspect_pb2.AuthorsRequest(key=b"k", revisions=[5], member_id=member_id)
        authors.authors(FakeCall(), request, request.SerializeToString())

    assert waits_s == [TIMEOUT_S, TIMEOUT_S]


def test_earliest_call_with_a_revision_is_its_author(fake_node: FakeNode) -> None:
    """Later calls were no-ops, possibly on another member. Clients keep the last author of a revision."""

    def link(time: str) -> Any:
        found = inspect_pb2.AuthorsResponse(authors=[inspect_pb2.Author(revision=5, time=time)])
        return SimpleNamespace(
            up=True, call=lambda *arguments: arguments[2](arguments[3], Code.OK, "", found.SerializeToString())
        )

    links: Any = {8: link("12:00:01"), 9: link("12:00:02")}
    relay = Relay(OWN, links)
    members = [SimpleNamespace(id=member_id, name="") for member_id in (OWN, 8, 9)]
    fake_node.member_id, fake_node.members = OWN, members
    authors = Authors(fake_node.context(), relay)
    call: Any = FakeCall()
    authors.authors(call, inspect_pb2.AuthorsRequest(key=b"k", revisions=[5]), b"")
    merged = inspect_pb2.AuthorsResponse.FromString(call.replies[0])
    assert merged.authors[-1].time == "12:00:01"

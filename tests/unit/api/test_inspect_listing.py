"""Inspect.Children and Find agree with a full scan, and show nothing of keys that the caller may not read."""

from __future__ import annotations

from contextlib import closing
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.api.inspect.listing import Listing
from raftkv.pb import inspect_pb2 as pb
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.server.errors import NoLeader
from raftkv.state.apply.batch import Kind
from raftkv.state.auth.permissions import KeyRanges
from raftkv.state.mvcc import children, usage
from raftkv.steps import run_to_end
from tests.support.call_count import calls_during
from tests.support.fakes import FakeCall
from tests.unit.api.support import FakeNode, raw

KEYS = st.lists(st.sampled_from([b"/", b"a", b"b"]), min_size=1, max_size=6).map(b"".join)


def send(node: FakeNode, request: Any) -> Any:
    call: Any = FakeCall()
    listing = Listing(node.context())
    (listing.find if isinstance(request, pb.FindRequest) else listing.children)(call, request, b"")
    node.run_steps()
    assert node.backend.pin_count == 0
    return call


def children_of(node: FakeNode, prefix: bytes = b"", **more: Any) -> pb.ChildrenResponse:
    return pb.ChildrenResponse.FromString(send(node, pb.ChildrenRequest(prefix=prefix, **more)).replies[0])


def find(node: FakeNode, text: bytes, **more: Any) -> pb.FindResponse:
    return pb.FindResponse.FromString(send(node, pb.FindRequest(text=text, **more)).replies[0])


def delete(node: FakeNode, key: bytes, end: bytes = b"") -> None:
    node.apply((Kind.DELETE_RANGE, raw(rpc_pb2.DeleteRangeRequest(key=key, range_end=end))))


@pytest.mark.parametrize("step_keys", [1, 2000])
def test_children(fake_node: FakeNode, step_keys: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(children, "KEYS_PER_STEP", step_keys)
    monkeypatch.setattr(children, "CHILDREN_PER_STEP", step_keys)
    fake_node.put(b"/r/p/1", b"/r/p/2", b"/r/q", b"gone/1", b"gone/2", b"k", b"k/", b"k/x", b"\xff\xff/1")
    delete(fake_node, b"gone/", b"gone0")
    for measure in (False, True):
        found = children_of(fake_node, measure=measure).children
        assert [(each.name, each.is_prefix, each.keys) for each in found] == [
            (b"/r/", True, 3),
            (b"k", False, 1),
            (b"k/", True, 2),
            (b"\xff\xff/", True, 1),
        ]
    found = children_of(fake_node, b"/r/").children
    assert [(each.name, each.is_prefix, each.mod_revision) for each in found] == [
        (b"/r/p/", True, 0),
        (b"/r/q", False, 4),
    ]
    assert [each.name for each in children_of(fake_node, b"k/").children] == [b"k/", b"k/x"]
    assert [each.name for each in children_of(fake_node, b"k").children] == [b"k", b"k/"]
    assert not children_of(fake_node, b"gone/").children


@pytest.mark.parametrize("measure", [False, True])
def test_children_come_in_pages(fake_node: FakeNode, measure: bool) -> None:
    fake_node.put(*(b"%d/x" % number for number in range(10)), b"a")
    found: list[bytes] = []
    start = b""
    for _ in range(4):
        page = children_of(fake_node, start=start, limit=3, measure=measure)
        found += [each.name for each in page.children]
        start = page.next
    assert found == [*(b"%d/" % number for number in range(10)), b"a"]
    assert not start


def test_only_a_linearizable_list_needs_a_leader(fake_node: FakeNode) -> None:
    fake_node.put(b"k")
    assert children_of(fake_node, linearizable=True).children
    fake_node.read_error = NoLeader()
    assert send(fake_node, pb.ChildrenRequest(linearizable=True)).failure == (Code.UNAVAILABLE, "etcdserver: no leader")
    assert children_of(fake_node).children


@pytest.mark.slow
@pytest.mark.sources
def test_work_does_not_grow_with_the_keys_below_the_children(fake_node: FakeNode) -> None:
    def work_with(keys: int) -> int:
        for folder in range(5):
            fake_node.put(*(b"%d/%d" % (folder, number) for number in range(keys)))
        return calls_during(lambda: children_of(fake_node))

    few = work_with(500)
    assert work_with(5000) < 2 * few


def test_largest_come_from_all_children(fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(usage, "KEYS_PER_STEP", 2)
    fake_node.put(*(b"a%d" % number for number in range(20)))
    fake_node.put(b"x/1", b"x/2", b"x/2", value=bytes(1000))
    fake_node.put(b"y/deleted", value=bytes(5000))
    fake_node.put(b"z", value=bytes(2000))
    delete(fake_node, b"y/deleted")
    found = children_of(fake_node, largest_first=True, limit=3)
    in_kb = [(each.name, each.keys, each.bytes // 1000, each.stored_bytes // 1000) for each in found.children]
    assert in_kb == [(b"y/", 0, 0, 5), (b"x/", 2, 2, 3), (b"z", 1, 2, 2)]
    assert (found.count, found.stored_bytes // 1000, found.next) == (23, 10, b"")


@pytest.mark.parametrize(
    ("stored", "typed"),
    [("Über", "über"), ("Straße", "STRASSE"), ("Москва", "МОСКВА"), ("ΟΔΟΣ", "οδος"), ("İzmir", "izmir")],  # noqa: RUF001
)
def test_find_ignores_case_in_every_script(fake_node: FakeNode, stored: str, typed: str) -> None:
    keys = [b"a/" + stored.encode(), b"b/\xff" + typed.encode()]
    fake_node.put(*keys, b"c/other")
    for text in (stored, typed):
        assert [each.name for each in find(fake_node, text.encode()).keys] == keys


def test_find_takes_bytes_that_are_not_text(fake_node: FakeNode) -> None:
    fake_node.put(b"\xc3\x9c\x01", b"\xc3\xbc\x01")
    assert [each.name for each in find(fake_node, b"\x9c\x01").keys] == [b"\xc3\x9c\x01"]


def test_find_continues_where_it_stopped(fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_node.put(b"a/Prod/1", b"b", b"c", b"d", b"e", b"f/prod", b"gone/prod", b"prod.*")
    delete(fake_node, b"gone/prod")
    assert [each.name for each in find(fake_node, b"pROD").keys] == [b"a/Prod/1", b"f/prod", b"prod.*"]
    assert [each.name for each in find(fake_node, b".*").keys] == [b"prod.*"]
    assert [each.name for each in find(fake_node, b"prod", start=b"b", end=b"p").keys] == [b"f/prod"]
    assert not find(fake_node, b"prod", start=b"p", end=b"b").keys
    first = find(fake_node, b"prod", limit=1)
    monkeypatch.setattr(children, "KEYS_PER_STEP", 2)
    monkeypatch.setattr(children, "MAX_SEARCH_STEPS", 2)
    second = find(fake_node, b"prod", start=first.next)
    assert (len(first.keys), len(second.keys), second.searched) == (1, 0, 4)
    assert find(fake_node, b"prod", start=second.next).keys[0].name == b"f/prod"
    assert send(fake_node, pb.FindRequest()).failure == (Code.INVALID_ARGUMENT, "the text to search for is empty")


@given(st.sets(KEYS, max_size=12), st.lists(st.tuples(KEYS, st.just(b"") | st.just(b"\0") | KEYS), max_size=3))
def test_results_match_a_scan_of_the_readable_keys(names: set[bytes], granted: list[tuple[bytes, bytes]]) -> None:
    ranges = KeyRanges((key, end) for key, end in granted if end in (b"", b"\0") or key < end)
    readable, seen = ranges.intervals(), sorted(name for name in names if ranges.cover(name, b""))
    with closing(FakeNode()) as node:
        node.put(*sorted(names))
        store, read = node.store, node.backend.read
        for prefix, folder_from in ((b"", 1), (b"a/", 3), (b"/a", 2)):
            wanted: dict[bytes, int] = {}
            for name in (name for name in seen if name.startswith(prefix)):
                child = name[: name.find(b"/", folder_from) + 1] or name
                wanted[child] = wanted.get(child, 0) + 1
            for steps in (
                children.list_children(store, read, prefix, b"", 99, readable),
                children.measure_children(store, read(), prefix, b"", 99, readable),
                children.largest_children(store, read(), prefix, 99, readable),
            ):
                assert {each.name: each.keys for each in run_to_end(steps)[0]} == wanted
        found, rest, searched = run_to_end(children.find_keys(store, read, b"b/", (b"", None), 99, readable))
        assert ([each.name for each in found], rest) == ([name for name in seen if b"b/" in name], None)
        assert searched == len(seen)

"""The comparison itself: which differences it ignores, and which it must report."""

from pathlib import Path

import pytest

from tests.support.comparison import Pair, align_revisions, cases, compare, difference
from tests.support.ctl_steps import Ctl, Scenario
from tests.support.etcd_tools import Tool
from tests.support.normalise import Normaliser

_PORT, _OTHER_PORT = 20001, 20002


def _normaliser(member: int, port: int) -> Normaliser:
    return Normaliser({str(member): "<member>", f"{member:x}": "<member>", f"127.0.0.1:{port}": "<endpoint>"})


def _one_side(template: str, **values: object) -> str:
    member = values["member"]
    assert isinstance(member, int)
    port = values["port"]
    assert isinstance(port, int)
    normaliser = _normaliser(member, port)
    output = template.format(hex=f"{member:x}", **values)
    normaliser.learn_leases(output)
    return normaliser.text(output)


@pytest.mark.parametrize(
    "template",
    [
        '{{"member_id":{member},"revision":7,"raft_term":{small}}}',
        "127.0.0.1:{port}, {hex}, 3.5.{small}, {small} kB, true, false, {small}, 1{small}, {small}, ",
        "http://127.0.0.1:{port}, {hex}, 3.5.{small}, {small}.1 MB, true, false, {small}, 1, {small}, ",
        "127.0.0.1:{port} is healthy: successfully committed proposal: took = {small}.42ms",
        '{{"level":"warn","ts":"2026-01-0{small}","target":"endpoint://{port}","error":"same"}}',
        "lease 12c8a20747f4341{small} granted with TTL(60s)\nlease 12c8a20747f4341{small} revoked",
        "lease 000000000000ab10 granted with TTL(60s), remaining(5{small}s)",
        '{{"ID":135350984018049129{small},"TTL":10}}\n{{"kvs":[{{"lease":135350984018049129{small}}}]}}',
        "| 127.0.0.1:{port} | {hex} | 3.5.{small} | {small} kB | true | false | {small} | 1 | {small} | |",
        "building/12c8a20747f4341{small}",
    ],
)
def test_ignores_values_that_must_differ_between_servers(template: str) -> None:
    one = _one_side(template, member=0x667880157B8812C8, port=_PORT, small=8)
    other = _one_side(template, member=0x8E9E05C52164694D, port=_OTHER_PORT, small=9)
    assert one == other


def test_ignores_spacing_that_varies_between_etcd_builds() -> None:
    one, other = (_one_side(f"memberID:{{member}}{gap}alarm:NOSPACE ", member=7, port=_PORT) for gap in (" ", "  "))
    assert one == other


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ('{"revision":7}', '{"revision":8}'),
        ('{"count":1}', '{"count":2}'),
        ('{"version":1,"value":"YQ=="}', '{"version":2,"value":"YQ=="}'),
        ("127.0.0.1:1, 3518614561", "127.0.0.1:1, 3518614562"),
        ("Error: etcdserver: key not found", "Error: etcdserver: key is not provided"),
        (
            "lease 000000000000ab10 granted with TTL(60s), remaining(59s)",
            "lease 000000000000ab10 granted with TTL(60s), remaining(20s)",
        ),
        ("a\nb", "b\na"),
        ("lease 12c8a20747f43411 revoked", "lease 12c8a20747f43412 revoked"),
    ],
)
def test_reports_differences_that_a_user_sees(one: str, other: str) -> None:
    assert _normaliser(1, _PORT).text(one) != _normaliser(1, _PORT).text(other)


@pytest.mark.parametrize(
    "template",
    ["granted with TTL(60s), remaining({}s)", '"ttl":{},"granted-ttl":60', '"TTL" : {}\n"GrantedTTL" : 60'],
)
@pytest.mark.parametrize(("remaining", "shown"), [(61, 61), (60, "<ttl>"), (40, "<ttl>"), (37, 37)])
def test_a_lease_may_age_as_much_as_its_scenario(monkeypatch, template, remaining, shown):
    monkeypatch.setattr("tests.support.normalise.monotonic", iter([100, 120]).__next__)
    assert _normaliser(1, _PORT).text(template.format(remaining)) == template.format(shown)


def test_leases_are_numbered_in_the_order_of_their_grants() -> None:
    normaliser = _normaliser(1, _PORT)
    normaliser.learn_leases("lease 00000000000000ff granted with TTL(5s)")
    normaliser.learn_leases('{"ID":4096,"TTL":5}')
    assert normaliser.text("00000000000000ff 4096 255") == "<lease1> <lease2> <lease1>"


def test_a_difference_is_shown_as_a_unified_diff() -> None:
    text = difference(["$ etcdctl get k", "  v1", "  = 0"], ["$ etcdctl get k", "  v2", "  = 0"])
    assert "-  v1\n+  v2" in text


def test_two_scenarios_may_not_share_a_name() -> None:
    with pytest.raises(AssertionError, match="one name"):
        cases([Scenario("same", ()), Scenario("same", ())])


@pytest.mark.differential
def test_revisions_of_both_servers_are_aligned(shared_pair: Pair) -> None:
    for _ in range(3):
        shared_pair.subject.put(b"drift")
    align_revisions(shared_pair)
    assert shared_pair.etcd.put(b"k") == shared_pair.subject.put(b"k")


@pytest.mark.differential
def test_different_output_fails_the_comparison(shared_pair: Pair, tmp_path: Path) -> None:
    align_revisions(shared_pair)
    shared_pair.subject.put(b"only-here")
    tool = Tool("echo", Path("/bin/echo"))
    compare(shared_pair, tool, Scenario("the same words", (Ctl("same words"),)), tmp_path)
    with pytest.raises(AssertionError, match="the outputs differ"):
        compare(shared_pair, tool, Scenario("another revision", (Ctl("{base}"),)), tmp_path / "again")

"""Which links the fault commands affect."""

from types import SimpleNamespace

import pytest

from raftkv.errors import UsageError
from raftkv.tools.devcluster.faults import Faults, between, links_of

FIVE = SimpleNamespace(names=["m1", "m2", "m3", "m4", "m5"], leader=lambda: "m4")


def short(pairs):
    return " ".join(one[1] + other[1] for one, other in sorted(pairs))


@pytest.mark.parametrize(
    ("sides", "links"),
    [
        ([["leader"]], "14 24 34 45"),
        ([["1", "m2"]], "13 14 15 23 24 25"),
        ([["1", "2"], ["3", "4", "5"]], "13 14 15 23 24 25"),
        ([["1"], ["2"]], "12 13 14 15 23 24 25"),
    ],
)
def test_links_between_sides(sides, links):
    assert short(between(FIVE, sides)) == links


def test_links_of_members():
    assert len(links_of(FIVE, [])) == 10
    assert short(links_of(FIVE, ["2"])) == "12 23 24 25"
    assert short(links_of(FIVE, ["leader", "2"])) == "24"


@pytest.mark.parametrize(
    ("sides", "message"),
    [
        ([["6"]], "there is no member '6'"),
        ([["1", ""]], "there is no member ''"),
        ([["leader"], ["4"]], "m4, the leader, is named twice"),
        ([FIVE.names], "all members are on the same side"),
    ],
)
def test_invalid_sides(sides, message):
    with pytest.raises(UsageError, match=message):
        between(FIVE, sides)


def test_only_delays_with_an_effect_are_listed():
    faults = Faults({("m1", "m2")}, {("m1", "m2"): 5, ("m1", "m3"): 5, ("m2", "m3"): 0})
    assert faults.lines() == ["cut: m1-m2", "delayed by 5 ms each way: m1-m3"]

"""What a run adds up, and the page that shows it."""

from __future__ import annotations

import re
from collections import Counter
from html.parser import HTMLParser

import pytest

from chaos.checkers.verdict import Result, Verdict
from chaos.faults import plan
from chaos.history import Counts
from chaos.report import page
from chaos.report.results import Injected, Moment, Report, joined
from tests.tooling.chaos.support import failed, read, unknown, write

NASTY = "</text></pre><script>alert(1)</script><img src='http://example.test/x'> & \"quoted\""


def a_report() -> Report:
    report = Report("raftkv", "1.0", 7, 60.0, 3, took_s=70.0, rounds=1)
    report.led_by("m1", 0.5)
    report.led_by("", 4.0)
    report.led_by("m2", 5.5)
    report.timeline.append(Injected("cut", "leader", ["m1"], 3.0, 6.0, NASTY))
    report.timeline.append(Injected("fill", "all", ["m1", "m2"], 10.0, 12.0, "refused"))
    report.see(
        [write(1, 1.002, "a", 2), read(2, 2.1, "a", 2, 2), failed(write(3, 3.1, "b", 3)), unknown(write(3, 4, "c", 4))]
    )
    report.count("register", Counts(2, 1, 1))
    report.judge([Verdict("register", "every key is linearizable", Result.FAILED, "1 key", (NASTY,))])
    return report


class Page(HTMLParser):
    """All tags with their attributes, and whether every tag was closed."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.tags: list[tuple[str, dict[str, str | None]]] = []
        self.open: list[str] = []
        self.feed(text)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, dict(attrs)))
        if tag != "meta":
            self.open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, dict(attrs)))


def test_the_page_is_whole_and_loads_nothing() -> None:
    found = Page(page.html(a_report(), "python -m chaos --seed 7"))
    assert found.open == []
    assert not {"script", "img", "link", "iframe", "a"} & {tag for tag, _ in found.tags}
    assert not {"src", "href", "onload"} & {name for _, attributes in found.tags for name in attributes}
    assert ("meta", {"name": "viewport", "content": "width=device-width, initial-scale=1"}) in found.tags


def test_texts_of_a_run_stay_text() -> None:
    text = page.html(a_report(), NASTY)
    assert "<script" not in text
    assert text.count("&lt;script&gt;") >= 3, "the evidence, the detail of the fault, and the command"


def test_the_time_line_has_leaders_faults_calls_and_latency() -> None:
    text = page.html(a_report(), "again")
    for title in ("m1 led from 0.5 to 4.0 s", "m2 led from 5.5 to 70.0 s", "fill m1, m2, 10.0 to 12.0 s", "median "):
        assert title in text
    assert len(set(re.findall(r"&lt;|NaN|inf", text)) - {"&lt;"}) == 0


@pytest.mark.parametrize("seconds", [0, 1, 60, 7200, 90_000])
def test_runs_of_any_length_have_a_page(seconds: int) -> None:
    report = Report("raftkv", "1.0", 7, seconds, 3, took_s=seconds)
    report.moments = {second: Moment(ok=5, latencies=Counter({8: 5})) for second in range(0, seconds, 7)}
    text = page.html(report, "again")
    assert text.count("<rect") < 1000
    assert Page(text).open == []


def test_verdicts_of_several_rounds_become_one() -> None:
    first = Verdict("watch", "no gap", Result.PASSED, "3 watchers, 1,200 events")
    second = Verdict("watch", "no gap", Result.UNDECIDED, "3 watchers, 900 events", ("late",))
    assert joined(first, second) == Verdict("watch", "no gap", Result.UNDECIDED, "6 watchers, 2,100 events", ("late",))
    broken = second._replace(result=Result.FAILED, checked="nothing")
    assert joined(joined(first, broken), first).result is Result.FAILED


def test_latencies_keep_their_order_of_magnitude() -> None:
    report = Report("raftkv", "1.0", 7, 60.0, 3)
    report.see([write(0, 0.001, "a", 2) for _ in range(98)] + [write(0, 0.5, "b", 3) for _ in range(2)])
    moment = report.moments[0]
    assert moment.latency_ms(0.5) == pytest.approx(1, rel=0.2)
    assert moment.latency_ms(0.99) == pytest.approx(500, rel=0.2)
    assert Moment().latency_ms(0.5) is None


def test_every_planned_group_has_a_row() -> None:
    assert {card.group for card in (*plan.DECK, *plan.OPERATIONS)} == set(plan.ABOUT)

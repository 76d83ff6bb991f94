"""The verdicts on rules, and the generated compatibility page."""

import re
from pathlib import Path
from typing import Any

from tests.tooling.rules import rule_list
from tests.tooling.rules.compatibility_page import Finding, Verdict, differences, findings, known_differences
from tests.tooling.rules.rule_list import Rule, RuleList, Section

RULES = rule_list.load()
PAGE = Path(__file__).parents[3] / "docs" / "reference" / "compatibility.md"
_ROW = re.compile(r"^\| (?P<id>[A-Z0-9]+-T?\d+) \| (?P<says>.*?) \| (?P<by>.*?) \| (?P<result>.*) \|$", re.MULTILINE)
_LINK = re.compile(r"\]\((?P<target>[^)#]+)")

_SMALL = RuleList(
    (
        Section("1", "First", (Rule("G-01", "a|b"), Rule("G-02", "two"))),
        Section(
            "2",
            "Second",
            (
                Rule("W-01", "later", rule_list.LATER, "no time"),
                Rule("W-02", "differs", rule_list.DIFFERS, "better so"),
                Rule("W-03", "of clients", rule_list.NOT_APPLICABLE, "theirs"),
            ),
        ),
    ),
)


def _record(outcome: str, *rules: str, module: tuple[str, ...] = (), clients: tuple[Any, ...] = ()) -> Any:
    return {"outcome": outcome, "rules": list(rules), "module_rules": list(module), "clients": list(clients)}


def _verdict(rule: str, **tests: Any) -> Finding:
    return findings(_SMALL, {name.replace("__", ".py::"): record for name, record in tests.items()})[rule]


def test_verdicts_on_a_plain_rule() -> None:
    assert _verdict("G-01").verdict is Verdict.UNCHECKED
    assert _verdict("G-01", f__a=_record("skipped", "G-01")).verdict is Verdict.UNCHECKED
    checked = _verdict("G-01", f__a=_record("passed", "G-01"), f__b=_record("skipped", "G-01"))
    assert (checked.verdict, checked.passed) == (Verdict.CHECKED, ["f.py::a"])
    failing = _verdict("G-01", f__a=_record("passed", "G-01"), f__b=_record("failed", "G-01"))
    assert (failing.verdict, failing.failed) == (Verdict.FAILS, ["f.py::b"])
    assert _verdict("G-01", f__a=_record("xfailed", "G-01")).verdict is Verdict.LATER
    partly = _verdict("G-01", f__a=_record("passed", "G-01"), f__b=_record("xfailed", "G-01"))
    assert (partly.verdict, partly.waiting) == (Verdict.CHECKED, ["f.py::b"])


def test_module_docstring_counts_only_if_all_its_tests_pass() -> None:
    head = _verdict("G-01", f__a=_record("passed", module=("G-01",)), f__b=_record("passed", module=("G-01",)))
    assert (head.verdict, head.passed, head.whole_files) == (Verdict.CHECKED, ["f.py"], True)
    broken = _verdict("G-01", f__a=_record("passed", module=("G-01",)), f__b=_record("failed", module=("G-01",)))
    assert broken.verdict is Verdict.UNCHECKED
    better = _verdict("G-01", f__a=_record("passed", module=("G-01",)), g__b=_record("passed", "G-01"))
    assert (better.passed, better.whole_files) == (["g.py::b"], False)


def test_verdicts_on_exceptions() -> None:
    for rule, verdict in (("W-01", Verdict.LATER), ("W-02", Verdict.DIFFERS)):
        assert _verdict(rule).verdict is verdict
        assert _verdict(rule, f__a=_record("passed", rule)).verdict is verdict
        assert _verdict(rule, f__a=_record("failed", rule)).verdict is Verdict.FAILS
    assert _verdict("W-03").verdict is Verdict.NOT_APPLICABLE
    assert _verdict("W-03", f__a=_record("passed", "W-03")).verdict is Verdict.CHECKED


def test_known_differences_refer_to_existing_rules() -> None:
    tolerated, avoided = known_differences()
    assert tolerated
    sections = {section.number.partition(".")[0] for section in RULES.sections} | {"9", "16"}
    for row in (*tolerated, *avoided):
        assert row.rule in RULES.rules or row.rule in sections, row
        assert row.reason


# --- the page in docs/ ----------------------------------------------------------------------------------------------


def test_page_lists_every_difference() -> None:
    assert differences(RULES) in PAGE.read_text(), "run: make compatibility"


def test_page_links_resolve() -> None:
    targets = {match["target"] for match in _LINK.finditer(PAGE.read_text())}
    assert targets
    assert [target for target in targets if not (PAGE.parent / target).exists()] == []

"""The rule list is consistent, ids are parsed correctly, and nothing in the repository names an unknown rule."""

from pathlib import Path

import pytest

from tests.tooling.rules.rule_list import load

RULES = load()
ROOT = Path(__file__).parents[3]
SOURCES = [
    path
    for folder in ("tests", "raftkv", "bench", "chaos", "docs")
    for path in sorted((ROOT / folder).rglob("*"))
    if path.suffix in {".py", ".txt", ".md"} and path.parent != Path(__file__).parent
]


def test_every_exception_has_a_reason() -> None:
    for rule in RULES.rules.values():
        assert bool(rule.status) == bool(rule.reason), rule


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("W-72.", {"W-72"}),
        ("AL-01 to AL-04, KV-09", {"AL-01", "AL-02", "AL-03", "AL-04", "KV-09"}),
        ("TXN-21..26", {f"TXN-{number}" for number in range(21, 27)}),
        ("TXN-50..TXN-52", {"TXN-50", "TXN-51", "TXN-52"}),
        ("G-50\u2013G-52", {"G-50", "G-51", "G-52"}),
        ("AL-20 to\n    AL-22", {"AL-20", "AL-21", "AL-22"}),
        ("RNG-T1..T4", {"RNG-T1", "RNG-T2", "RNG-T3", "RNG-T4"}),
        ("H-09 and H-10", {"H-09", "H-10"}),
        ("CL-41 to 45 or (MT-27)", {"CL-41", "CL-42", "CL-43", "CL-44", "CL-45", "MT-27"}),
        ("test[W-07]", {"W-07"}),
        ("MT-12-13", set()),
        ("SHA-256, UTF-8, XW-72, W-720, x.W-72", set()),
        ("PUT /v3 and DEL 3", set()),
        ("W-99", set()),
    ],
)
def test_ids_in_a_text(text: str, named: set[str]) -> None:
    assert RULES.named_in(text) == named


def test_nothing_names_an_unknown_rule() -> None:
    unknown = {path: found for path in SOURCES if (found := RULES.unknown_in(path.read_text()))}
    assert not unknown, "misspelt, or missing in tests/tooling/rules/rules.toml"
    assert sum(bool(RULES.named_in(path.read_text())) for path in SOURCES) > 100

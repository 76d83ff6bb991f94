"""The result of a run in a page of the docs."""

from __future__ import annotations

from pathlib import Path

import pytest

from chaos.checkers.verdict import Result, Verdict
from chaos.errors import CannotRunError
from chaos.report import record
from chaos.report.results import Report

REPOSITORY = Path(__file__).parents[3]


def test_it_replaces_what_is_between_the_marks(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(f"before\n{record._begin(3)}\nold\n{record._END}\nafter\n")
    report = Report("raftkv", "1.2", 7, 3600.0, 3, took_s=3700.0, rounds=30)
    report.judge([Verdict("watch", "no gap", Result.PASSED, "3 watchers")])
    for _ in range(2):
        record.write(page, report, "python -m chaos --seed 7")
    text = page.read_text()
    assert text.startswith("before\n")
    assert text.endswith("after\n")
    assert "old" not in text
    assert text.count("| watch: no gap | 3 watchers | passed |") == 1


def test_a_page_without_marks_is_rejected_before_the_run(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("nothing\n")
    for path in (page, tmp_path / "missing.md"):
        with pytest.raises(CannotRunError, match="--write"):
            record.check(path, 3)
    assert page.read_text() == "nothing\n"


def test_the_docs_have_the_marks() -> None:
    record.check(REPOSITORY / "docs" / "internals" / "reliability.md", 3)

"""The generated pages match their sources."""

from pathlib import Path

import pytest

from docs.generate import PAGES, evidence
from docs.generate.wrapping import wrap


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_generated_page_is_current(page: Path) -> None:
    assert page.read_text() == PAGES[page](), "run: make docs"


def test_the_readme_takes_no_figure_from_an_interrupted_run() -> None:
    records = evidence.RECORDS.read_text().replace(", complete.", ", interrupted.")
    with pytest.raises(ValueError, match="must each have one figure"):
        evidence.with_figures(evidence.README.read_text(), records)


def test_a_long_list_item_continues_below_its_text() -> None:
    full_line = "  - ".ljust(120, "x")
    assert wrap(f"{full_line} more\n") == f"{full_line}\n    more\n"


@pytest.mark.parametrize("template", ["| {} |\n", "```text\n{}\n```\n"])
def test_tables_and_code_are_not_wrapped(template: str) -> None:
    page = template.format("word " * 40)
    assert wrap(page) == page

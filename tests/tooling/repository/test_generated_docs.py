"""The generated pages of docs/reference match the source code."""

from pathlib import Path

import pytest

from docs.generate import PAGES


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_generated_page_is_current(page: Path) -> None:
    assert page.read_text() == PAGES[page](), "run: make docs"

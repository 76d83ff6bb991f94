"""The pages for readers of the code name files that exist, and no link of any page leads nowhere."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).parents[3]
_PATTERNS: Final = ("*.md", "docs/**/*.md", "[a-z]*/README.md", "chaos/contributing.md")
PAGES: Final = [page for pattern in _PATTERNS for page in sorted(ROOT.glob(pattern))]
_FILE: Final = re.compile(r"`((?:[\w.-]+/)+[\w-]+\.(?:py|sh|yaml|toml))`")
_LINK: Final = re.compile(r"\]\(([^)#\s]*)(?:#([^)\s]*))?\)")
_HEADING: Final = re.compile(r"^#+ (.+)$", re.MULTILINE)
_NOT_PROSE: Final = re.compile(r"(?s:```.*?```|<!--[^>]*begin.*?end -->)|^ *(\||<!--|!\[).*", re.MULTILINE)
"""Code, records, tables, comments and images."""


def _anchor(heading: str) -> str:
    """As GitHub makes it of a heading."""
    return re.sub(r"[^\w\- ]", "", heading.strip().lower()).replace(" ", "-")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_files_that_a_page_names_exist(page: Path) -> None:
    named = sorted(set(_FILE.findall(page.read_text())))
    tops = (ROOT, ROOT / "raftkv", page.parent)
    assert [file for file in named if not any((top / file).exists() for top in tops)] == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_somewhere(page: Path) -> None:
    lost = []
    for file, fragment in _LINK.findall(page.read_text()):
        if "://" in file:
            continue
        target = (page.parent / file).resolve() if file else page
        if not target.exists():
            lost.append(file)
        elif fragment and fragment not in {_anchor(each) for each in _HEADING.findall(target.read_text())}:
            lost.append(f"{file}#{fragment}")
    assert lost == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_prose_is_wrapped(page: Path) -> None:
    lines = _NOT_PROSE.sub("", page.read_text()).splitlines()
    assert [line for line in lines if len(line) > 120] == []


def test_troubleshooting_quotes_messages_that_exist() -> None:
    rows = re.findall(r"^\| (`.*?) \|", (ROOT / "docs/operations/troubleshooting.md").read_text(), re.MULTILINE)
    messages = [message for row in rows for message in re.findall(r"`(.+?)`", row)]
    source = "".join(file.read_text() for file in (ROOT / "raftkv").rglob("*.py"))
    assert messages
    assert [message for message in messages if message not in source] == []

"""Copies the headline figures of the manual's records into the README."""

import re
from pathlib import Path
from typing import Final

_DOCS: Final = Path(__file__).parents[1]
README: Final = _DOCS.parent / "README.md"
_FIGURES: Final = (
    ("reference/compatibility.md", r"\d+ of the \d+", "test functions"),
    ("internals/reliability.md", r"\d+ of \d+ rules", "passed"),
    ("internals/reliability.md", r"[\d,]+ faults", "and operations"),
    ("internals/reliability.md", r"\d+ of \d+ planted", "bugs"),
)
"""The page, the pattern of the figure there and in the README, and the words that follow it on the page."""


def render() -> str:
    """Returns the README with the current figures. Raises ValueError unless each stands once in both places."""
    text = README.read_text()
    for page, pattern, following in _FIGURES:
        recorded = re.findall(f"({pattern}) {following}", (_DOCS / page).read_text())
        if len(recorded) != 1 or len(re.findall(pattern, text)) != 1:
            raise ValueError(f"{page} and the README must each have one figure like {pattern!r}")
        text = re.sub(pattern, recorded[0], text)
    return text

"""Copies the headline figures of the manual's records into the README."""

import re
from pathlib import Path
from typing import Final

_DOCS: Final = Path(__file__).parents[1]
README: Final = _DOCS.parent / "README.md"
RECORDS: Final = _DOCS / "internals" / "reliability.md"
_FIGURES: Final = (
    (r"\d+ passed, \d+ failed and \d+ were skipped|no run is recorded", "."),
    (r"\d+ of \d+ rules", " passed"),
    (r"\d+ min\b", ", complete"),
    (r"[\d,]+ faults", " and operations"),
    (r"\d+ of \d+ planted", " bugs"),
)
"""The pattern of each figure, in its record and in the README, and the text that follows it in the record."""


def render() -> str:
    """Returns the README with the current figures."""
    return with_figures(README.read_text(), RECORDS.read_text())


def with_figures(readme: str, records: str) -> str:
    """Raises ValueError unless each figure stands once in both texts."""
    for pattern, following in _FIGURES:
        recorded = re.findall(f"({pattern}){re.escape(following)}", records)
        if len(recorded) != 1 or len(re.findall(pattern, readme)) != 1:
            raise ValueError(f"{RECORDS.name} and the README must each have one figure like {pattern!r}")
        readme = re.sub(pattern, recorded[0], readme)
    return readme

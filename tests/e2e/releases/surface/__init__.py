"""What this checkout offers to programs, as sorted lines. released.txt lists them.

One line is one fact, so a diff of the listing shows what was added and removed. Almost everything is learned by running
the program, so a table that is removed cannot take its test along.
"""

from __future__ import annotations

from pathlib import Path

from tests.e2e.releases.surface.command_line import check_the_tries, commands, holding, settings
from tests.e2e.releases.surface.member import metrics, running_member
from tests.e2e.releases.surface.python_api import python_api

LISTING = Path(__file__).with_name("released.txt")


def released() -> set[str]:
    return set(LISTING.read_text().splitlines())


def offered() -> set[str]:
    """What the help hides, such as old spellings and ignored flags, is taken from the listing and tried."""
    earlier = released()
    check_the_tries()
    lines = {*settings(earlier), *commands(), *metrics(), *running_member(earlier), *python_api()}
    for line in sorted(earlier - lines):
        if line.startswith("command "):
            lines |= set(commands(*line.split()[1:]))
    return lines | holding(earlier - lines)

"""The archives of earlier releases, and members that serve them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tests.support.cluster import Member
from tests.support.processes import RAFTKV, Program

HERE: Final = Path(__file__).parent
ARCHIVES: Final = sorted(HERE.glob("*.tar.xz"))
NAME: Final = "n1"
"""The name of every archived member."""


@contextmanager
def member_on(directory: Path, program: Program = RAFTKV, flags: Iterable[str] = ()) -> Iterator[Member]:
    """A running member on `directory/data`. It is stopped cleanly unless the test has already stopped it."""
    member = Member(program, directory, NAME, tuple(flags))
    member.spawn()
    try:
        member.wait_serving()
        yield member
        if member.is_running():
            assert member.terminate() == 0, member.log_tail()
    finally:
        member.end()

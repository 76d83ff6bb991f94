"""Which data directory each member has, as a member remembers it."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from raftkv.server.transport import KnownDirectories
from raftkv.state.membership import Member
from tests.unit.server.peers_support import GONE, PEER, STRANGER, FakeMembers

NEW = Member(PEER, ("http://b:1",))
PUBLISHED = Member(PEER, ("http://b:1",), "b", data_id=0x222)


def known(directory: Path, *members: Member) -> KnownDirectories:
    listed: Any = FakeMembers(*members)
    return KnownDirectories(directory, listed)


def notes(directory: Path) -> list[str]:
    return sorted(each.name for each in directory.iterdir())


def test_the_first_directory_that_is_met_counts_also_after_a_restart(tmp_path: Path) -> None:
    """RF-72."""
    directories = known(tmp_path, NEW)
    for each in (directories, directories, known(tmp_path, NEW)):
        assert [each.recognises(PEER, data_id) for data_id in (0x5, 0x6, 0x5)] == [True, False, True]
        assert notes(tmp_path) == [f"met-{PEER:x}-5"]


def test_what_a_member_has_published_counts_more_than_what_was_met(tmp_path: Path) -> None:
    """RF-72: the one that was met had lost its disk already."""
    known(tmp_path, NEW).recognises(PEER, 0x5)
    members: Any = FakeMembers(NEW)
    directories = KnownDirectories(tmp_path, members)
    members[PEER] = PUBLISHED
    assert [directories.recognises(PEER, data_id) for data_id in (0x5, 0x222)] == [False, True]
    assert notes(tmp_path) == [f"met-{PEER:x}-5"], "the store may go back to its last checkpoint"


@pytest.mark.parametrize("members", [[PUBLISHED], []], ids=["published", "removed"])
def test_a_start_removes_notes_that_are_not_needed_any_more(tmp_path: Path, members: list[Member]) -> None:
    member_id = PEER if members else GONE
    (tmp_path / f"met-{member_id:x}-5").touch()
    (tmp_path / f"met-{STRANGER:x}-5").touch()
    (tmp_path / "lock").touch()
    known(tmp_path, *members)
    assert notes(tmp_path) == ["lock", f"met-{STRANGER:x}-5"], "the log may bring a member that is not listed yet"


def test_a_directory_from_before_there_were_ids_is_told_from_one_that_has_an_id(tmp_path: Path) -> None:
    """It has the id 0, which its member can never publish."""
    old = Member(PEER, ("http://b:1",), "b")
    assert known(tmp_path, old).recognises(PEER, 0)
    assert [known(tmp_path, old).recognises(PEER, data_id) for data_id in (0, 0x5)] == [True, False]


def test_members_that_are_not_listed_are_neither_rejected_nor_noted(tmp_path: Path) -> None:
    """They may be known elsewhere before they are known here (thesis §4.1)."""
    directories = known(tmp_path)
    assert directories.recognises(STRANGER, 0x5)
    assert directories.recognises(STRANGER, 0x6)
    assert notes(tmp_path) == []


def test_a_disk_that_takes_no_note_ends_nothing(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    directory = tmp_path / "member"
    directory.mkdir()
    directories = known(directory, NEW)
    directory.rmdir()
    assert [directories.recognises(PEER, data_id) for data_id in (0x5, 0x6)] == [True, False]
    assert "failed to record" in caplog.text

"""How a member remembers the data directory IDs of its peers."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from raftkv.server.transport.directories import KnownDirectories
from raftkv.state.membership.members import Member
from tests.unit.server.peers_support import GONE, PEER, UNKNOWN, FakeMembers

NEW = Member(PEER, ("http://b:1",))
PUBLISHED = Member(PEER, ("http://b:1",), "b", data_id=0x222)


def known(directory: Path, *members: Member) -> KnownDirectories:
    listed: Any = FakeMembers(*members)
    return KnownDirectories(directory, listed)


def markers(directory: Path) -> list[str]:
    return sorted(each.name for each in directory.iterdir())


def test_first_seen_data_id_is_remembered_across_restarts(tmp_path: Path) -> None:
    """RF-72."""
    directories = known(tmp_path, NEW)
    for each in (directories, directories, known(tmp_path, NEW)):
        assert [each.recognises(PEER, data_id) for data_id in (0x5, 0x6, 0x5)] == [True, False, True]
        assert markers(tmp_path) == [f"met-{PEER:x}-5"]


def test_published_data_id_overrides_first_seen(tmp_path: Path) -> None:
    """RF-72. The member had already lost its disk on first contact."""
    known(tmp_path, NEW).recognises(PEER, 0x5)
    members: Any = FakeMembers(NEW)
    directories = KnownDirectories(tmp_path, members)
    members[PEER] = PUBLISHED
    assert [directories.recognises(PEER, data_id) for data_id in (0x5, 0x222)] == [False, True]
    assert markers(tmp_path) == [f"met-{PEER:x}-5"], "the store may go back to its last checkpoint"


@pytest.mark.parametrize("members", [[PUBLISHED], []], ids=["published", "removed"])
def test_startup_removes_obsolete_markers(tmp_path: Path, members: list[Member]) -> None:
    member_id = PEER if members else GONE
    (tmp_path / f"met-{member_id:x}-5").touch()
    (tmp_path / f"met-{UNKNOWN:x}-5").touch()
    (tmp_path / "lock").touch()
    known(tmp_path, *members)
    assert markers(tmp_path) == ["lock", f"met-{UNKNOWN:x}-5"], "replaying the log may add an unlisted member"


def test_legacy_data_id_zero_is_distinguished_from_new_id(tmp_path: Path) -> None:
    """It has the id 0, which its member can never publish."""
    old = Member(PEER, ("http://b:1",), "b")
    assert known(tmp_path, old).recognises(PEER, 0)
    assert [known(tmp_path, old).recognises(PEER, data_id) for data_id in (0, 0x5)] == [True, False]


def test_unlisted_members_are_neither_rejected_nor_recorded(tmp_path: Path) -> None:
    """They may be known elsewhere before they are known here (thesis §4.1)."""
    directories = known(tmp_path)
    assert directories.recognises(UNKNOWN, 0x5)
    assert directories.recognises(UNKNOWN, 0x6)
    assert markers(tmp_path) == []


def test_failure_to_write_marker_is_only_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    directory = tmp_path / "member"
    directory.mkdir()
    directories = known(directory, NEW)
    directory.rmdir()
    assert [directories.recognises(PEER, data_id) for data_id in (0x5, 0x6)] == [True, False]
    assert "failed to record" in caplog.text

"""A marker keeps the cause of a corruption without its content, and is shared with earlier releases."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.server.errors import Cause, Corrupt, CorruptWal
from raftkv.server.repair.marker import WAL_ABSORBED, clear_marker, read_marker, write_marker

DIVERGED = b"the state of this member (a1) diverged from the cluster at entry 7, although its checksums are intact"
"""As 0.3.0 writes it."""


@pytest.fixture
def member(tmp_path: Path) -> Path:
    (tmp_path / "member").mkdir()
    return tmp_path / "member"


def cause_of(member: Path) -> Cause | None:
    found = read_marker(member.parent)
    return None if found is None else found.cause


@pytest.mark.parametrize("cause", Cause)
def test_the_cause_survives_a_full_disk(member: Path, cause: Cause) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "write", Mock(side_effect=OSError(errno.ENOSPC, "")))
        write_marker(member.parent, Corrupt("a reason", cause))
    assert sorted(os.listdir(member)) == ["corrupt-store", f"corrupt-store.{cause.value}"]
    assert cause_of(member) is cause
    clear_marker(member.parent)
    assert os.listdir(member) == []


@pytest.mark.parametrize(
    ("name", "content", "cause"),
    [
        ("corrupt-store", DIVERGED, Cause.DIVERGED),
        ("corrupt-store", DIVERGED.replace(b"intact", b"intacu"), Cause.DIVERGED),
        ("corrupt-store", b"a record does not match its checksum", Cause.DAMAGED),
        ("corrupt-store", b"", Cause.UNKNOWN),
        ("corrupt-store", bytes(100), Cause.UNKNOWN),
        ("corrupt-store", b"\xff\xfe", Cause.UNKNOWN),
        ("corrupt-store", b"a\0page", Cause.UNKNOWN),
        ("corrupt-store", b"an earlier run found corruption, and left member/corrupt-store", Cause.UNKNOWN),
        ("corrupt-wal", b"the WAL is corrupt, and its entries were salvaged into the store", Cause.ABSORBED),
    ],
)
def test_a_marker_of_an_earlier_release_is_read(member: Path, name: str, content: bytes, cause: Cause) -> None:
    (member / name).write_bytes(content)
    found = read_marker(member.parent)
    assert found is not None
    assert found.cause is cause
    write_marker(member.parent, found)
    assert cause_of(member) is cause


def test_an_unreadable_marker_has_no_known_cause(member: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (member / "corrupt-store").write_text("a record does not match its checksum")
    monkeypatch.setattr(Path, "read_bytes", Mock(side_effect=OSError(errno.EIO, "")))
    assert cause_of(member) is Cause.UNKNOWN


def test_a_name_that_an_earlier_release_left_behind_does_not_count(member: Path) -> None:
    write_marker(member.parent, Corrupt("a bad record"))
    (member / "corrupt-store").unlink()
    assert cause_of(member) is None
    (member / "corrupt-store").touch()
    assert cause_of(member) is Cause.UNKNOWN


@pytest.mark.parametrize("has_links", [True, False])
def test_an_earlier_release_finds_its_name_and_text(
    member: Path, monkeypatch: pytest.MonkeyPatch, has_links: bool
) -> None:
    if not has_links:
        monkeypatch.setattr(os, "link", Mock(side_effect=OSError(errno.EPERM, "")))
    for found in (CorruptWal("a bad frame"), CorruptWal(WAL_ABSORBED, Cause.ABSORBED)):
        write_marker(member.parent, found)
        assert ((member / "corrupt-wal").read_text(), cause_of(member)) == (str(found), found.cause)

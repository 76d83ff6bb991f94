"""A marker keeps the cause of a corruption without its content, and those of earlier releases are read."""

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
    assert os.listdir(member) == [f"corrupt-store.{cause.value}"]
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


@pytest.mark.parametrize("is_linked", [True, False], ids=["of 0.7.0", "of 0.3.0, beside an outdated name"])
def test_of_two_names_the_cause_counts_only_as_a_link(member: Path, is_linked: bool) -> None:
    (member / "corrupt-wal.diverged").touch()
    if is_linked:
        os.link(member / "corrupt-wal.diverged", member / "corrupt-wal")
    else:
        (member / "corrupt-wal").touch()
    assert cause_of(member) is (Cause.DIVERGED if is_linked else Cause.UNKNOWN)
    write_marker(member.parent, CorruptWal(WAL_ABSORBED, Cause.ABSORBED))
    assert (os.listdir(member), cause_of(member)) == (["corrupt-wal.absorbed"], Cause.ABSORBED)

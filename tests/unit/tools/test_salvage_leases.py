"""A lease was revoked before a backup. The member's store has lost its position, so it replays the grant and the put
again, but not the revocation, which its WAL has lost."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from raftkv.pb import peer_pb2
from raftkv.state.apply.batch import Kind
from raftkv.storage.backend.schema import Meta, pack_lease_id
from raftkv.tools.snapshot.restore import restore
from raftkv.tools.snapshot.salvage import salvage_snapshot
from raftkv.tools.snapshot.salvage_sources import Source
from raftkv.tools.snapshot.save import save_store
from tests.support.salvage import Request, Writer, contents_of, put, settings, store_file, wal_file, zero_pages
from tests.unit.state.apply.support import grant, revoke

pytestmark = pytest.mark.slow

LEASE, LATER_LEASE = 7, 0x1122334455667788
BESIDE_THE_TOMBSTONE, ELSEWHERE = b"beside the tombstone", b"elsewhere"


def write_apart(writer: Writer, *requests: Request) -> None:
    """The next ones are on another page."""
    writer.write(*requests)
    for number in range(6):
        writer.write(put(b"filler", Random(number).randbytes(1500)))


def leave_sources(root: Path, lost_in_backup: bytes) -> tuple[Path, Path]:
    directory, backup, writer = root / "directory", root / "backup.db", Writer(root / "live")
    record = peer_pb2.MemberRecord(ID=writer.member.member_id, name="m", data_id=writer.member.data_id)
    writer.write((Kind.PUBLISH, record.SerializeToString()), grant(LEASE, 600))
    write_apart(writer, put(b"lock", b"holder", lease=LEASE))
    write_apart(writer, revoke(LEASE), put(BESIDE_THE_TOMBSTONE, b"first gap"))
    write_apart(writer, put(ELSEWHERE, b""))
    writer.member.backend.commit()
    save_store(writer.member.backend, backup)
    write_apart(writer, grant(LATER_LEASE, 600))
    write_apart(writer, put(b"later", b"second gap"))
    writer.checkpoint()
    writer.crash(directory)
    wal = bytearray(wal_file(directory).read_bytes())
    for at in map(wal.index, (b"first gap", b"second gap")):
        wal[at - 60 : at + 60] = bytes(120)
    wal_file(directory).write_bytes(wal)
    zero_pages(store_file(directory), Meta.CONSISTENT_INDEX)
    store_file(directory).with_name("checkpoint").write_bytes(b"")
    zero_pages(backup, lost_in_backup)
    return directory, backup


def new_member(root: Path, *sources: Path) -> Writer:
    (root / "scratch").mkdir()
    salvage_snapshot([Source(each) for each in sources], root / "result.db", root / "scratch")
    restore(settings(root / "new"), root / "result.db")
    return Writer(root / "new", term=5)


@pytest.mark.parametrize("lost_in_backup", [ELSEWHERE, BESIDE_THE_TOMBSTONE])
def test_a_lease_that_the_donor_has_only_from_its_replay_stays_revoked(tmp_path: Path, lost_in_backup: bytes) -> None:
    writer = new_member(tmp_path, *leave_sources(tmp_path, lost_in_backup))
    with closing(writer.member):
        assert b"lock" not in contents_of(writer.member).keys


def test_a_key_that_is_taken_ends_with_its_lease(tmp_path: Path) -> None:
    directory, backup = leave_sources(tmp_path, BESIDE_THE_TOMBSTONE)
    zero_pages(store_file(directory), pack_lease_id(LATER_LEASE))  # so any lease may have been in that store
    writer = new_member(tmp_path, directory, backup)
    with closing(writer.member):
        assert b"lock" in contents_of(writer.member).keys
        writer.write(revoke(LEASE))
        assert b"lock" not in contents_of(writer.member).keys

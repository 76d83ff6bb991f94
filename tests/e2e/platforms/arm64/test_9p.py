"""Stores on a real 9p folder, which by default cannot map a file that is open for writing."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.system.remedies import CANNOT_MAP
from tests.e2e.platforms.arm64.machine import Machine
from tests.support.backup_service import Backup
from tests.support.processes import Server

pytestmark = [pytest.mark.arm64, pytest.mark.timeout(3600)]  # the first test waits for the compiler

REMEDY = "-o cache=mmap"


@pytest.fixture(autouse=True)
def shared_files(machine: Machine, raftkv_server: Server, tmp_path: Path) -> Iterator[None]:
    """Puts a stopped member, its snapshot and its backup into /share. Afterwards mounts that as it was."""
    (machine.share / "backup").mkdir()
    backup = Backup(str(machine.share / "backup"), raftkv_server.endpoint, tmp_path)
    backup.start()
    try:
        with Client(raftkv_server.endpoint, timeout=60) as client:
            backup.wait_for(client.put("key", "value").header.revision)
            client.maintenance.snapshot(machine.share / "saved.db", own_format=True)
    finally:
        backup.kill()
    assert raftkv_server.terminate() == 0
    shutil.copytree(raftkv_server.data_dir, machine.share / "stopped")
    yield
    machine.kill_member()
    mount_again(machine, "")


def mount_again(machine: Machine, options: str) -> None:
    machine.run(f"umount /share; mount -t 9p {options} share /share")


def test_a_member_that_was_rejected_serves_its_data_with_the_remedy(machine: Machine) -> None:
    assert REMEDY in machine.run("raftkv serve --data-dir=/share/stopped", exit_code=1)
    mount_again(machine, REMEDY)
    with machine.serve("/share/stopped") as client:
        client.put("later", "value")
        assert [each.key for each in client.scan(prefix=b"")] == [b"key", b"later"]


@pytest.mark.parametrize(
    "line",
    [
        "serve --data-dir=new",
        "snapshot restore saved.db --data-dir=new",
        "snapshot save new.db --data-dir=stopped",
        "defrag --data-dir=stopped",
        "salvage stopped --data-dir=new",
        "backup restore backup --data-dir=new",
        "backup verify backup --full --work-dir=.",
    ],
)
def test_a_command_names_the_cause_and_the_remedy(machine: Machine, line: str) -> None:
    output = machine.run(f"cd /share; raftkv {line}", exit_code=1)
    assert CANNOT_MAP in output
    assert REMEDY in output
    assert "Traceback" not in output


@pytest.mark.parametrize("line", ["check stopped", "snapshot status saved.db", "snapshot hashkv saved.db"])
def test_a_command_that_only_reads_needs_no_remedy(machine: Machine, line: str) -> None:
    machine.run(f"cd /share; raftkv {line}")

"""Members convert a store of format 1 or 2 before they serve, and lose nothing if that is interrupted."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from raftkv.storage.backend.integrity.check import next_store
from raftkv.storage.backend.integrity.pages import PageWalk
from raftkv.storage.upgrade.conversion import has_old_store
from raftkv.system.member_paths import MemberPaths
from tests.e2e.releases.support import HERE, NAME, member_on
from tests.support.archives import differences, unpack
from tests.support.cli import run_cli
from tests.support.cluster import Cluster, Member
from tests.support.old_releases import Releases
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Program
from tests.support.small_disk import small_file_system
from tests.support.state_dump import dump_state
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.crash, pytest.mark.slow, pytest.mark.usefixtures("releases")]

FORMAT_1, FORMAT_2 = HERE / "full-1-fa5b51d.tar.xz", HERE / "full-2-bf8b88c4.tar.xz"
"""Their members were killed, so the WAL is ahead of the checkpoint."""
_IMPORTS = (
    "import os, threading; from raftkv.storage.upgrade import conversion; "
    "from raftkv.storage.backend.durability import datadir; "
    "from raftkv.observability import progress_log; progress_log.INTERVAL_S = 0"
)
_KILL = "lambda *_: os.kill(os.getpid(), 9)"


def _patched(program: Program, script: str) -> Program:
    python = program.command[: program.command.index(sys.executable) + 1] if "env" in program.command else ()
    main = "import runpy; runpy.run_module('raftkv', run_name='__main__')"
    return Program("raftkv", (*(python or (sys.executable,)), "-c", f"{script}; {main}", "serve"))


def _run(program: Program, *arguments: object) -> str:
    done = subprocess.run([*program.command[:-1], *map(str, arguments)], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def _store_files(data_dir: Path) -> dict[str, tuple[int, int]]:
    """The data file is sparse, and too long to be read."""
    paths = MemberPaths(data_dir).store.iterdir()
    return {each.name: (each.stat().st_ino, each.stat().st_mtime_ns) for each in paths if "lock" not in each.name}


def test_interrupted_conversion_loses_nothing(tmp_path: Path) -> None:
    expected, member = unpack(FORMAT_1, tmp_path), Member(RAFTKV, tmp_path, NAME)
    store_dir = MemberPaths(member.data_dir).store
    try:
        member.program = _patched(RAFTKV, f"{_IMPORTS}; conversion.install = lambda *_: threading.Event().wait()")
        member.spawn()
        member.wait_logged("finished converting store")
        assert "converting store: copying" in member.log_text()
        urlopen(f"{member.client_url}/livez", timeout=PATIENCE_S).close()
        with pytest.raises(HTTPError) as unhealthy:
            urlopen(f"{member.client_url}/health", timeout=PATIENCE_S)
        with unhealthy.value as response:
            assert "converting its store" in json.load(response)["reason"]
        assert member.terminate() == 0

        for step, is_old in (("conversion.NewStore.finish", True), ("datadir.write_checkpoint", False)):
            member.program = _patched(RAFTKV, f"{_IMPORTS}; {step} = {_KILL}")
            member.spawn()
            assert (member.wait_exit(), has_old_store(store_dir)) == (-signal.SIGKILL, is_old), step
    finally:
        member.end()
    with member_on(tmp_path) as member:
        assert not differences(expected, dump_state(member.client))


def test_conversion_on_a_full_disk_says_how_much_space_it_needs(tmp_path: Path) -> None:
    (tmp_path / "disk").mkdir()
    with small_file_system(tmp_path / "disk", 400) as disk:
        expected, member = unpack(FORMAT_2, disk), Member(RAFTKV, tmp_path, NAME, data_dir=disk / "data")
        before, counts = _store_files(member.data_dir), os.statvfs(disk)
        with (disk / "others").open("wb") as others:
            os.posix_fallocate(others.fileno(), 0, counts.f_bavail * counts.f_frsize - (1 << 20))
        try:
            member.spawn()
            assert member.wait_exit() == 1
            assert "MB of disk space on" in member.log_text()
            assert "Free up space there" in member.log_text()
            assert _store_files(member.data_dir) == before
            (disk / "others").unlink()
            member.start()
            assert not differences(expected, dump_state(member.client))
        finally:
            member.end()


def test_start_with_the_wrong_wal_dir_keeps_an_old_store(tmp_path: Path) -> None:
    unpack(FORMAT_2, tmp_path)
    member = Member(RAFTKV, tmp_path, NAME, (f"--wal-dir={tmp_path / 'other'}",))
    try:
        member.spawn()
        assert member.wait_exit() == 1
        assert "but no WAL in" in member.log_text()
        assert has_old_store(MemberPaths(member.data_dir).store)
    finally:
        member.end()


def test_tools_that_read_an_old_store_leave_it_as_it_is(tmp_path: Path, releases: Releases) -> None:
    expected, data_dir, saved = unpack(FORMAT_1, tmp_path / "old"), tmp_path / "old" / "data", tmp_path / "saved.db"
    before = _store_files(data_dir)
    _run(RAFTKV, "check", data_dir)
    for command in ("status", "hashkv"):
        arguments = ("snapshot", command, MemberPaths(data_dir).store / "data.mdb", "-w", "json")
        assert _run(RAFTKV, *arguments) == _run(releases("0.7.0"), *arguments)
    _run(RAFTKV, "snapshot", "save", saved, f"--data-dir={data_dir}")
    assert _store_files(data_dir) == before
    _run(RAFTKV, "snapshot", "restore", saved, f"--data-dir={tmp_path / 'data'}", f"--name={NAME}", "--bump-revision=0")
    del expected["members"]
    with member_on(tmp_path) as member:
        assert not differences(expected, dump_state(member.client))


def test_offline_defragmentation_says_that_it_has_converted_the_store(tmp_path: Path) -> None:
    unpack(FORMAT_1, tmp_path)
    said = [run_cli(("defrag", f"--data-dir={tmp_path / 'data'}")) for _ in range(2)]
    assert [(each.returncode, b"converted the store" in each.stderr) for each in said] == [(0, True), (0, False)]


def test_corrupt_old_store_is_not_converted_and_can_be_salvaged(tmp_path: Path) -> None:
    expected, member = unpack(FORMAT_2, tmp_path / "old"), Member(RAFTKV, tmp_path / "old", NAME)
    path, metas = next_store(MemberPaths(member.data_dir).store)
    with path.open("r+b") as file:  # only an index, so nothing is lost
        root = PageWalk(file.fileno(), metas.newest).tables(metas.main_tree)[b"history"].root
        os.pwrite(file.fileno(), bytes(metas.newest.page_size), root * metas.newest.page_size)
    before = _store_files(member.data_dir)
    try:
        member.spawn()
        assert member.wait_exit() == 1
        assert "raftkv salvage" in member.log_text()
    finally:
        member.end()
    _run(RAFTKV, "salvage", member.data_dir, f"--data-dir={tmp_path / 'data'}", f"--name={NAME}", "--bump-revision=0")
    assert _store_files(member.data_dir) == before
    del expected["members"]
    with member_on(tmp_path) as member:
        assert not differences(expected, dump_state(member.client))


def test_snapshot_from_a_leader_that_has_not_converted_its_store(
    new_cluster: Callable[..., Cluster], releases: Releases, tmp_path: Path
) -> None:
    """0.7.0 serves an old store until it has the disk space to convert it."""
    script = "from raftkv.server.maintenance.converter import Converter; Converter.on_tick = lambda *_: None"
    old = _patched(releases("0.7.0"), script)
    cluster, saved = new_cluster(1, "--corrupt-check-time=1s", program=old), tmp_path / "saved.db"
    (leader,) = cluster.members
    unpack(FORMAT_2, tmp_path)
    _run(old, "snapshot", "save", saved, f"--data-dir={tmp_path / 'data'}")
    _run(old, "snapshot", "restore", saved, *leader.config().restore_flags())
    cluster.start()
    for alarm in leader.client.alarms():
        leader.client.disarm(*alarm)
    joiner = cluster.add("joiner", leader)[0]
    joiner.program = RAFTKV
    cluster.restart(joiner)
    joiner.wait_logged("finished converting store")

    def check_agreement() -> None:
        leader.client.put(b"after")
        cluster.wait_same_hash()
        wait_until("the content is compared", lambda: leader.metric("raftkv_content_hash_checks_total"))
        assert leader.metric("raftkv_content_hash_differences_total") == 0
        assert not leader.client.alarms()

    assert leader.metric("raftkv_store_format") == 2
    check_agreement()
    assert leader.terminate() == 0
    leader.program = RAFTKV
    cluster.restart(leader)
    leader.wait_logged("finished converting store")
    check_agreement()

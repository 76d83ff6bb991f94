"""With real members: what a backup keeps and asks after its cluster has lost data, and only then."""

from __future__ import annotations

import json
import re
import subprocess
import time
import urllib.error
import urllib.request
from functools import partial
from pathlib import Path

import pytest
from pyrage.x25519 import Identity

from bench.harness.ports import free_port
from raftkv.client import Client
from raftkv.errors import StartError
from raftkv.tools.backup.errors import BackupError
from tests.e2e.backup.support import HOUR_S, Histories, LocalBackup
from tests.support.backup_service import Backup
from tests.support.cli import run_raising
from tests.support.cluster import Cluster
from tests.support.manual import examples, section
from tests.support.old_releases import extract_release
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server, clean_environment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def _names(backup: LocalBackup) -> list[str]:
    return [row["history"] for row in backup.listed()]


def _files(backup: LocalBackup, history: str) -> set[Path]:
    return set((backup.path / history).glob("*"))


def _expire(backup: LocalBackup) -> None:
    """Run a service until every file that is there now is older than its retention period, and it has acted on that."""
    started_s = time.time()
    backup.start(base_every_s=0.5, keep_s=1)
    wait_until("its own old bases expire", lambda: backup.listed()[-1]["from_time"] > started_s + 1, 60)
    backup.kill()


def _put(endpoint: str, count: int) -> tuple[int, int]:
    """(revision, HashKV) after that many new keys."""
    with Client(endpoint, timeout=60) as client:
        revision = max(client.put(f"{time.time()}/{number}", "v").revision for number in range(count))
        return revision, client.maintenance.hash_kv(revision).hash


def _make_gap(server: Server) -> tuple[int, int]:
    """A sole member that has had no reader since its start drops its log, at the latest at a membership change."""
    _put(server.endpoint, 2)
    server.terminate()
    server.start()
    with Client(server.endpoint, timeout=60) as client:
        client.members.remove(client.members.add(f"http://127.0.0.1:{free_port()}", learner=True).id)
    return _put(server.endpoint, 2)


def _assert_ordinary(backup: LocalBackup, state: tuple[int, int], *flags: str) -> None:
    """The backup has several histories, and treats them as one."""
    *earlier, newest = _names(backup)
    assert earlier
    assert backup.restored(*flags) == state
    assert "never expires" not in backup.command("verify", "--max-age=1h", *flags)
    _expire(backup)
    assert [each.name for each in backup.path.glob("2*")] == [newest]
    assert backup.restored(*flags) == state


def _assert_kept(backup: LocalBackup, state: tuple[int, int], *flags: str) -> None:
    """The first history ends with this state, and no other continues it."""
    first = _names(backup)[0]
    files = _files(backup, first)
    _expire(backup)
    assert _files(backup, first) >= files
    with pytest.raises(BackupError, match=f"(?s)2 last states.*--history={first} .* at revision {state[0]},"):
        backup.restored(*flags)
    with pytest.raises(BackupError, match="2 last states"):
        backup.restored("--to=0 seconds ago", *flags)
    assert backup.restored(f"--history={first}", *flags) == state


@pytest.fixture
def key(tmp_path: Path) -> tuple[str, str]:
    """The public key, and the flag for the private one."""
    identity = Identity.generate()
    (tmp_path / "key").write_text(f"{identity}\n")
    return str(identity.to_public()), f"--identity={tmp_path / 'key'}"


# --- ordinary use -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("keys", ["none", "the same", "changed"])
def test_a_history_after_a_gap_continues_the_earlier_one(raftkv_server, local_backup, key, tmp_path, keys):
    first = LocalBackup(tmp_path, raftkv_server.endpoint, key[:1] if keys == "the same" else ())
    later = LocalBackup(tmp_path, raftkv_server.endpoint, () if keys == "none" else key[:1])
    for backup in (first, later, later):
        state = _make_gap(raftkv_server)
        backup.run_once()
    assert len(_names(later)) == 3
    _assert_ordinary(later, state, key[1])


@pytest.mark.parametrize("has_everything", [True, False])
def test_a_forced_cluster_continues_the_backup_only_if_it_has_all_of_it(local_backup, key, tmp_path, has_everything):
    """The backup ends in a term that began after its base. A member that has missed it uses its number again, and
    soon has more entries in it. The log is encrypted, so only the marks tell the two apart."""
    cluster = Cluster(RAFTKV, tmp_path / "cluster", 3)
    try:
        cluster.start()
        leader = cluster.leader()
        survivor, successor = cluster.followers()
        backup = LocalBackup(tmp_path, leader.endpoint, key[:1])
        backup.run_once()
        cluster.wait_same_hash()
        if not has_everything:
            survivor.kill9()
        cluster.let_lead(successor)
        state = _put(leader.endpoint, 3)
        backup.run_once()
        cluster.wait_same_hash()
        cluster.kill9(*cluster.serving())
        survivor.once = ("--force-new-cluster",)
        survivor.start()
        _put(survivor.endpoint, 20)
        later = _make_gap(survivor)
        backup = LocalBackup(tmp_path, survivor.endpoint, key[:1])
        backup.run_once()
        if has_everything:
            _assert_ordinary(backup, later, key[1])
        else:
            _assert_kept(backup, state, key[1])
    finally:
        cluster.discard()


# --- lost data --------------------------------------------------------------------------------------------------------


def test_the_manual_restores_and_removes_what_an_emptied_cluster_has_left(raftkv_server, backup, tmp_path):
    backup.start()
    backup.wait_for(1)
    backup.wait_for(_put(raftkv_server.endpoint, 50)[0])
    Histories(raftkv_server).recreate()
    wait_until("there is a new history", lambda: backup.metrics()["raftkv_backup_revision"] == 1, 60)
    rows = json.loads(backup.run("list", "-o", "json").stdout)
    assert [row["is_last_state"] for row in rows] == [True, True]
    assert f"continue {rows[0]['history']}, so it never expires" in backup.run("list").stderr
    assert f"continue {rows[0]['history']}, so it never expires" in backup.run("verify").stdout
    rejected = backup.run("verify", "--max-age=1h")
    assert (rejected.returncode, "has 2 last states" in rejected.stderr) == (1, True)

    text = section("docs/operations/backup.md", "Histories").replace("backup.db", str(tmp_path / "backup.db"))
    for shown, row in zip(dict.fromkeys(re.findall(r"--history=(2\S+Z-\w+)", text)), rows, strict=True):
        text = text.replace(shown, row["history"])
    for example in examples(text):
        _, _, subcommand, _, *flags = example.command.partition("#")[0].split()
        done = backup.run(subcommand, *flags)
        assert example.shows(done.stdout + done.stderr), done
        assert (done.returncode == 0) == (tmp_path / "backup.db").exists()
    assert backup.run("verify", "--max-age=1h").returncode == 0
    backup.wait_for(_put(raftkv_server.endpoint, 1)[0])


@pytest.mark.parametrize("event", ["emptied", "restored", "restored with a new token"])
def test_the_service_goes_on_and_keeps_the_last_state(raftkv_server, local_backup, event):
    backup = local_backup
    backup.start()
    state = _put(raftkv_server.endpoint, 5)
    wait_until("it is backed up", lambda: backup.health.revision == state[0], 60)
    backup.restored()
    if "token" in event:
        raftkv_server._extra_flags = ("--initial-cluster-token=restored-1",)
    Histories(raftkv_server).recreate(None if event == "emptied" else backup.snapshot)
    later = _put(raftkv_server.endpoint, 20)
    wait_until("it is backed up", lambda: backup.health.revision == later[0], 60)
    backup.kill()
    assert len({row["copies"][0]["cluster_id"] for row in backup.listed()}) == 1 + ("token" in event)
    _assert_kept(backup, state)
    assert backup.restored(f"--history={_names(backup)[-1]}") == later


def test_a_service_of_another_cluster_destroys_and_hides_nothing(raftkv_server, local_backup, tmp_path):
    backup, other = local_backup, Server(RAFTKV, tmp_path / "other").start()
    try:
        backup.start(base_every_s=0.5)
        wait_until("it has bases that could expire", lambda: len(list(backup.path.glob("*/base-*.json"))) > 1, 60)
        state = _put(raftkv_server.endpoint, 3)
        wait_until("it is backed up", lambda: backup.health.revision == state[0], 60)
        backup.kill()
        _put(other.endpoint, 30)
        mistaken = LocalBackup(tmp_path, other.endpoint)
        mistaken.run_once()
        _assert_kept(mistaken, state)
    finally:
        other.kill9()
    own, foreign = backup.listed()
    wait_until("a later second begins", lambda: time.time() > foreign["to_time"] + 1)
    state = _put(raftkv_server.endpoint, 1)
    backup.run_once()
    assert _names(backup) == [foreign["history"], own["history"]], "it resumes its own history, which is the newest"
    backup.command("remove", f"--history={foreign['history']}")
    assert backup.restored() == state


# --- damage -----------------------------------------------------------------------------------------------------------


def _health(backup: Backup) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(f"http://{backup.address}/health", timeout=PATIENCE_S) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as rejection:
        with rejection:
            return rejection.code, rejection.read().decode()


def _has_base_at(backup: LocalBackup, revision: int) -> bool:
    return any(row["copies"][-1]["revision"] == revision for row in backup.listed())


@pytest.mark.parametrize("way_out", ["a later snapshot", "deleting it"])
def test_a_damaged_base_replaces_nothing(raftkv_server, backup, local_backup, way_out):
    for base_every_s in (HOUR_S, 0.5):
        state = _put(raftkv_server.endpoint, 3)
        local_backup.start(base_every_s)
        wait_until("a base has it", partial(_has_base_at, local_backup, state[0]), 60)
        local_backup.kill()
    [row] = local_backup.listed()
    _, *between, damaged = (local_backup.path / each["name"] for each in row["copies"])
    for each in between:
        each.with_suffix(".json").unlink()
        each.unlink()
    files = set(local_backup.path.glob("*/base-*.json"))
    data = bytearray(damaged.read_bytes())
    data[len(data) // 2] ^= 1
    damaged.write_bytes(data)
    wait_until("it is older than --keep", lambda: time.time() > row["to_time"] + 3)

    once = ("run", "--once", "--keep=1s", f"--endpoints={raftkv_server.endpoint}")
    failed = backup.run(*once)
    assert (failed.returncode, failed.stdout) == (1, "")
    backup.start("--keep=1s")
    backup.wait_for(state[0])
    wait_until("it is reported", lambda: backup.metrics()["raftkv_backup_expiry_blocked"])
    status, text = _health(backup)
    assert (status, f"{damaged.name}, which replaces them, is corrupt" in text) == (503, True)
    backup.kill()
    assert set(local_backup.path.glob("*/base-*.json")) == files
    assert local_backup.restored() == state

    if way_out == "deleting it":
        for name in re.search(r"because (\S+), which.*\n.* that file and (\S+) from", failed.stderr).groups():
            (local_backup.path / name).unlink()
        assert backup.run(*once).returncode == 0
    else:
        backup.start("--keep=1s", "--base-every=1s")
        backup.wait_for(state[0])
        wait_until("it has expired", lambda: not damaged.exists() and _health(backup)[0] == 200, 60)
        backup.kill()
    local_backup.command("verify", "--full")
    assert local_backup.restored() == state


# --- backups of 0.7.0 -------------------------------------------------------------------------------------------------


@pytest.fixture
def old(tmp_path, monkeypatch):
    """A member of 0.7.0, and a function that runs that release's `backup` for it."""
    monkeypatch.setattr("raftkv.system.scratch.remove_on_signal", lambda: None)
    program = extract_release("0.7.0", tmp_path / "release")
    server = Server(program, tmp_path / "member").start()

    def run(subcommand: str, *flags: str) -> None:
        flags += ("--once", f"--endpoints={server.endpoint}") if subcommand == "run" else ()
        command = [*program.command[:-1], "backup", subcommand, str(tmp_path / "target"), *flags]
        subprocess.run(command, check=True, env=clean_environment())

    yield server, run
    server.kill9()


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_a_backup_that_0_7_0_began_continues_and_restores(old, key, tmp_path, is_encrypted):
    """As the manual says, the service is upgraded first. The upgrade of its member then leaves a gap."""
    (server, old_backup), backup = old, LocalBackup(tmp_path, old[0].endpoint, key[:1] * is_encrypted)
    for _ in range(2):
        first = _put(server.endpoint, 3)
        old_backup("run", *[f"--encrypt-to={key[0]}"] * is_encrypted)
    began = _names(backup)
    state = _put(server.endpoint, 3)
    backup.run_once()
    assert _names(backup) == began
    assert backup.restored(key[1]) == state
    assert backup.restored(key[1], f"--to={first[0]}") == first
    old_backup("verify", "--full", key[1])
    server.program = RAFTKV
    state = _make_gap(server)
    backup.run_once()
    _assert_ordinary(backup, state, key[1])


@pytest.mark.parametrize("event", ["a gap", "an encrypted gap", "emptied"])
def test_the_histories_of_0_7_0_are_judged_by_their_contents(old, key, tmp_path, event):
    is_encrypted = "encrypted" in event
    (server, old_backup), backup = old, LocalBackup(tmp_path, old[0].endpoint, key[:1] * is_encrypted)
    flags = [f"--encrypt-to={key[0]}"] * is_encrypted
    for _ in range(2):
        first = _put(server.endpoint, 3)
        old_backup("run", *flags)
    if event == "emptied":
        Histories(server).recreate()
        _put(server.endpoint, 20)
    state = _make_gap(server)
    old_backup("run", *flags)
    if event == "emptied":
        with pytest.raises(StartError, match="2 last states"):
            backup.command("verify", "--max-age=1h")
        _assert_kept(backup, first)
    elif is_encrypted:  # the service has no key, and so no proof
        earlier = _names(backup)[0]
        _expire(backup)
        assert backup.restored(key[1]) == state
        assert backup.restored(key[1], f"--history={earlier}") == first
        assert f"remove {backup.path} --history={earlier}" in backup.command("verify", "--max-age=1h")
        assert run_raising("backup", "remove", str(backup.path), f"--history={earlier}") == 0
    else:
        _assert_ordinary(backup, state)

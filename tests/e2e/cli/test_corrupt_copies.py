"""Nothing that copies a store passes its corruption on, and `raftkv check` finds it."""

import hashlib
import json
import shutil
from pathlib import Path

import pytest

from raftkv.client import EtcdError
from raftkv.errors import StartError
from raftkv.server.errors import Corrupt
from raftkv.server.repair.marker import write_marker
from raftkv.storage.backend import header
from raftkv.testing import Cluster, Server
from raftkv.tools.snapshot.check import check
from tests.support.archives import unpack
from tests.support.cli import run_cli
from tests.support.elections import STABLE_LEADER
from tests.support.waiting import wait_until

GOOD, BAD = b"balance=1000", b"balance=9000"
NO_SCRUB = "--scrub-interval=0"
STORE = "member/snap/data.mdb"
RELEASES = Path(__file__).parents[1] / "releases"


@pytest.fixture(scope="module")
def raftkv():
    return lambda *argv: run_cli([str(each) for each in argv])


@pytest.fixture(scope="module")
def stopped(raftkv, tmp_path_factory):
    """A directory with `data`, and its snapshot in both formats."""
    directory = tmp_path_factory.mktemp("stopped")
    with Server() as server:
        with server.client() as client:
            client.put("account", GOOD)
        server.stop()
        shutil.copytree(server.data_dir, directory / "data")
    for name in ("raftkv", "etcd"):
        saved = raftkv("snapshot", "save", directory / name, "--data-dir", directory / "data", "--format", name)
        assert saved.returncode == 0, saved.stderr
    return directory


@pytest.fixture
def files(stopped, tmp_path):
    return Path(shutil.copytree(stopped, tmp_path / "files"))


def rot(path):
    """In place, because a running member has the file mapped."""
    with path.open("r+b") as file:
        data = file.read(32 << 20)
        assert GOOD in data
        at = -1
        while (at := data.find(GOOD, at + 1)) >= 0:
            file.seek(at)
            file.write(BAD)


def statuses(result):
    return {each["part"]: each["status"] for each in json.loads(result.stdout)["parts"]}


def test_check_verifies_intact_files(raftkv, files):
    for name in ("data", "raftkv", "etcd"):
        result = raftkv("check", files / name, "-o", "json")
        assert (result.returncode, set(statuses(result).values())) == (0, {"verified"})


@pytest.mark.parametrize(("name", "part"), [(STORE, "store"), ("member/wal/*.wal", "WAL")])
def test_check_names_the_corrupt_part_and_changes_nothing(raftkv, files, name, part):
    path = min((files / "data").glob(name))
    rot(path)
    before = path.read_bytes()
    result = raftkv("check", "--data-dir", files / "data", "-o", "json")
    assert result.returncode == 1
    assert statuses(result) == {"WAL": "verified", "store": "verified", part: "corrupt"}
    assert path.read_bytes() == before


def test_check_does_not_call_an_older_format_verified(raftkv, tmp_path):
    unpack(min(RELEASES.glob("*-2-*.tar.xz")), tmp_path)
    result = raftkv("check", tmp_path / "data", "-o", "json")
    assert (result.returncode, statuses(result)["store"]) == (0, "unverified")


def test_check_does_not_call_a_newer_format_corrupt(files, monkeypatch):
    monkeypatch.setattr(header, "SCHEMA_VERSION", 2)
    monkeypatch.setattr(header, "UNCHECKED_VERSIONS", (1,))
    for name in ("data", "raftkv"):
        with pytest.raises(StartError, match="cannot be checked: schema version 3"):
            check(files / name)


def test_check_shows_why_a_member_with_intact_files_awaits_a_repair(files):
    write_marker(files / "data", Corrupt("it has diverged"))
    assert check(files / "data")[2:] == [("last run", "unverified", "it has diverged")]


def test_check_rejects_what_it_cannot_verify(raftkv, tmp_path):
    (tmp_path / "notes.txt").write_text("not a snapshot")
    for argv in ((), (tmp_path,), (tmp_path / "missing",), (tmp_path / "notes.txt",), (tmp_path, tmp_path)):
        result = raftkv("check", *argv)
        assert result.returncode != 0
        assert b"Traceback" not in result.stderr
        assert b"verified" not in result.stdout
    with Server() as server:
        assert b"a member is using" in raftkv("check", server.data_dir).stderr


def test_a_snapshot_of_a_corrupt_store_is_rejected_despite_its_sha256(raftkv, files):
    store = (files / "raftkv").read_bytes()[:-32].replace(GOOD, BAD)
    (files / "raftkv").write_bytes(store + hashlib.sha256(store).digest())
    assert statuses(raftkv("check", files / "raftkv", "-o", "json")) == {"SHA-256": "verified", "store": "corrupt"}
    restore = ("snapshot", "restore", files / "raftkv", "--data-dir", files / "restored")
    for argv in (("snapshot", "status", files / "raftkv"), restore, (*restore, "--skip-hash-check")):
        result = raftkv(*argv)
        assert (result.returncode, b"does not match its checksum" in result.stderr) == (1, True), result.stderr
    assert not (files / "restored").exists()


def test_offline_copies_of_a_corrupt_store_fail(raftkv, files):
    rot(files / "data" / STORE)
    save = ("snapshot", "save", files / "new")
    for argv in (("defrag",), (*save, "--format=raftkv"), (*save, "--format=etcd")):
        result = raftkv(*argv, "--data-dir", files / "data")
        assert (result.returncode, b"does not match its checksum" in result.stderr) == (1, True), result.stderr
    assert not (files / "new").exists()


@pytest.mark.parametrize("copy", ["raftkv", "etcd", "defrag"])
def test_online_copies_do_not_pass_corruption_on(raftkv, tmp_path, copy):
    with Server(flags=[NO_SCRUB, "--value-compression=none"]) as server, server.client() as client:
        client.put("account", GOOD)
        for number in range(5):  # large enough for a child process to verify it
            client.put(f"filler/{number}", bytes(1 << 20))
        rot(server.data_dir / STORE)
        argv = ("defrag",) if copy == "defrag" else ("snapshot", "save", tmp_path / "new", "--format", copy)
        result = raftkv(*argv, "--endpoints", server.endpoint)
        wait_until("it notices", lambda: "does not match its checksum" in server.log)
        # The member recovers the key from its WAL, and the command may have retried after that.
        assert client.with_timeout(60).get("account").value == GOOD
    assert (tmp_path / "new").exists() == (result.returncode == 0 and copy != "defrag")
    if (tmp_path / "new").exists():
        assert BAD not in (tmp_path / "new").read_bytes()


def test_a_lagging_follower_does_not_install_a_corrupt_snapshot():
    with Cluster(flags=[NO_SCRUB, STABLE_LEADER, "--snapshot-catchup-entries=5"]) as cluster:
        leader = cluster.wait_for_leader()
        away = next(each for each in cluster if each is not leader)
        away.stop()
        with leader.client() as client:
            client.put("account", GOOD)
            for number in range(300):
                client.put(f"k{number}", "x")
        rot(leader.data_dir / STORE)
        away.spawn()

        def balance(member):
            try:
                with member.client() as client:
                    return client.get("account").value
            except EtcdError:
                return None

        wait_until("it notices", lambda: "does not match its checksum" in leader.log, timeout_s=60)
        wait_until("the follower notices", lambda: "does not match its checksum" in away.log)
        for member in cluster:
            wait_until("the right value", lambda member=member: balance(member) == GOOD, timeout_s=60)


def test_salvage_reports_a_lost_key_as_json(raftkv, files):
    rot(files / "raftkv")
    result = raftkv("salvage", files / "raftkv", "--snapshot", files / "new.db", "-o", "json")
    report = json.loads(result.stdout)
    assert (result.returncode, report["lost_keys"], report["keys"], report["is_whole"]) == (
        0,
        ["YWNjb3VudA=="],
        0,
        False,
    )
    assert raftkv("check", files / "new.db").returncode == 0


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("--snapshot=@new", "missing argument"),
        ("@data", "expected --data-dir"),
        ("@absent --snapshot=@new", "does not exist"),
        ("@etcd --snapshot=@new", "written by etcd"),
        ("@data/member/identity --snapshot=@new", "not a raftkv snapshot"),
        ("@data/member --snapshot=@new", "not the data directory"),
        ("@data --snapshot=@raftkv", "never overwrites"),
        ("@data --data-dir=@data", "never overwrites"),
        ("@data --snapshot=@data/member/new", "only read"),
        ("@data --snapshot=@new --name=m1", "does not apply"),
        ("@raftkv --snapshot=@new --source-wal-dir=@data", "once for each data directory"),
    ],
)
def test_salvage_rejects_bad_input_and_changes_nothing(raftkv, stopped, arguments, error):
    before = {path: path.stat().st_size for path in stopped.rglob("*")}
    result = raftkv("salvage", *arguments.replace("@", f"{stopped}/").split())
    assert result.returncode != 0
    assert error in result.stderr.decode()
    assert {path: path.stat().st_size for path in stopped.rglob("*")} == before

"""The runbook for conflicting histories keeps the writes that only the outvoted member has."""

import shlex
import shutil
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2
from raftkv.server.repair.conflict import CONFLICT
from tests.cluster.conftest import NewCluster
from tests.support.cli import run_cli
from tests.support.manual import Example, examples, section
from tests.support.processes import START_S
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def _runbook(places: dict[str, str]) -> list[Example]:
    text = section("docs/operations/recovery.md", "Never restore an old copy of a data directory")
    for shown, actual in places.items():
        text = text.replace(shown, actual)
    return examples(text)


def test_runbook_saves_the_writes_of_the_outvoted_member(new_cluster: NewCluster, tmp_path: Path) -> None:
    cluster = new_cluster(3, "--snapshot-catchup-entries=10", failover=True).start()
    keeper, rolled_back, away = cluster.members
    cluster.wait_same_hash()
    cluster.kill9(away, rolled_back)
    copy = shutil.copytree(rolled_back.data_dir, tmp_path / "old copy")
    cluster.restart(rolled_back)
    wait_until("a write is acknowledged", lambda: keeper.client.put(b"only here"))
    rolled_back.kill9()
    keeper.terminate()
    shutil.rmtree(rolled_back.data_dir)
    shutil.move(copy, rolled_back.data_dir)
    for member in (rolled_back, away):
        member.spawn()
    for member in (rolled_back, away):
        member.wait_serving()
    for _ in range(100):
        wait_until("a write is acknowledged", lambda: away.client.put(b"later"))

    for start in ("finds the conflict", "is rejected"):
        keeper.spawn()
        assert keeper.wait_exit(START_S) != 0, start
        assert CONFLICT in keeper.tail()
    assert "at entry" not in keeper.log_text(), "the record has stopped it"
    wait_until("the alarm is raised", lambda: (keeper.id, rpc_pb2.CORRUPT) in away.client.alarms())

    places = {"/var/lib/raftkv": str(keeper.data_dir), "db2.example:2379": away.endpoint}
    for example in _runbook(places | {"http://db2.example:2380": away.peer_url}):
        done = run_cli(shlex.split(example.command)[1:], cwd=tmp_path)
        assert done.returncode == 0, done.stderr
        assert example.shows(done.stdout.decode()), done.stdout
    cluster.restart(keeper)
    wait_until("a write is acknowledged", lambda: keeper.client.put(b"afterwards"))
    cluster.wait_same_hash()
    assert not keeper.client.range(b"only here").kvs

    drill = new_cluster(1)
    [member] = drill.members
    flags = [f"--name={member.name}", f"--data-dir={member.data_dir}", f"--initial-cluster={member.initial_cluster}"]
    flags.append(f"--initial-advertise-peer-urls={member.peer_url}")
    assert run_cli(["snapshot", "restore", "conflict.db", *flags], cwd=tmp_path).returncode == 0
    drill.start()
    assert member.client.value(b"only here") == b"v"

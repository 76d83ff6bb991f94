"""One member's disk is full: the others keep serving, and no data is lost (AL-20 to AL-28, RF-73).

The full member closes its client port, and catches up once it has disk space. An etcd member exits instead.
"""

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from urllib.request import urlopen

import pytest

from raftkv.pb import rpc_pb2
from tests.cluster.load import value_of
from tests.support.cli import run_cli
from tests.support.cluster import Cluster, Member
from tests.support.endpoints import is_open
from tests.support.member_client import NO_SPACE, outcome
from tests.support.small_disk import small_file_system
from tests.support.waiting import wait_until

pytestmark = pytest.mark.crash

NewCluster = Callable[..., Cluster]

_DISK_MIB = 320
_LARGER_DISK_MIB = 1536
_VALUE_REPEATS = 512
"""Makes values of a few hundred KiB, so that the disk fills within seconds."""
_MAX_PUTS = 3000
_FURTHER_PUTS = 120
"""More than fits in the WAL of a full member."""
_LONG_WAIT_S = 120
"""For steps that take many seconds even on an idle machine."""


def _value(key: bytes) -> bytes:
    """A deterministic, incompressible value."""
    return Random(key).randbytes(_VALUE_REPEATS * len(value_of(key)))


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A small file system."""
    with small_file_system(tmp_path, _DISK_MIB):
        yield tmp_path


def _why_not_serving(member: Member, peer: Member) -> str:
    """According to a peer, since the member's own port may be closed."""
    with urlopen(f"{peer.client_url}/raftkv/member", timeout=_LONG_WAIT_S) as page:
        return next(str(each["not_serving"]) for each in json.load(page)["peers"] if each["name"] == member.name)


def _has_full_disk(member: Member, peer: Member) -> bool:
    return not member.is_running() or (member.program.kind == "raftkv" and "disk" in _why_not_serving(member, peer))


class _Writer:
    """Puts large values through two members alternately, and records the acknowledged ones."""

    def __init__(self, members: Sequence[Member]) -> None:
        self._members = members
        self._count = 0
        self.acknowledged: dict[bytes, int] = {}
        """Key -> revision."""

    def put(self) -> None:
        """Put one more value. It may fail during a leader change."""
        key = b"fill/%06d" % self._count
        client = self._members[self._count % 2].client
        self._count += 1
        assert self._count < _MAX_PUTS, "the disk never got full"
        response = outcome(lambda: client.put(key, _value(key)))
        if isinstance(response, rpc_pb2.PutResponse):
            self.acknowledged[key] = response.header.revision
        elif response == NO_SPACE:
            # A full leader that finds no successor within ten seconds stops all writes, which happens on a busy
            # machine.
            wait_until("the others accept writes again", lambda: client.put(b"again"))

    def fill(self, victim: Member) -> None:
        """Put until the victim's disk is full, and then more than fits in its WAL."""
        while self._count % 10 or not _has_full_disk(victim, self._members[0]):
            self.put()
        for _ in range(_FURTHER_PUTS):
            self.put()


def _wait_out_of_rotation(victim: Member, peer: Member) -> None:
    def is_closed() -> bool:
        return "closed" in _why_not_serving(victim, peer) and not is_open(victim.endpoint)

    wait_until("the full member has closed its port", is_closed, _LONG_WAIT_S)


def _check_all_there(member: Member, acknowledged: dict[bytes, int]) -> None:
    """One linearizable read per key: a whole range would be as large as the disk."""
    for key, revision in acknowledged.items():
        (kv,) = member.client.range(key).kvs
        assert (kv.value, kv.mod_revision) == (_value(key), revision)


@pytest.fixture
def small_cluster(new_cluster: NewCluster, small_disk: Path) -> Cluster:
    """Three serving members, the last of them on the small disk."""
    cluster = new_cluster(3, "--election-timeout=3000")  # a start on a full disk waits for several timeouts
    cluster.members[2].data_dir = small_disk / "data"
    return cluster.start()


def test_full_disk_on_the_leader_does_not_stop_the_cluster(small_cluster: Cluster, small_disk: Path) -> None:
    """RF-73: the others keep accepting writes. The full member catches up as soon as it has disk space."""
    cluster, victim = small_cluster, small_cluster.members[2]
    victim_id = victim.id
    cluster.let_lead(victim)
    writer = _Writer(cluster.others(victim))
    writer.fill(victim)
    assert len(writer.acknowledged) > 20, "it was full before it was used"
    other = cluster.others(victim)[0].client
    wait_until("another member is the leader", lambda: other.status().leader not in {0, victim_id})
    wait_until("there is no alarm", lambda: not other.alarms())
    if cluster.program.kind == "raftkv":
        _wait_out_of_rotation(victim, cluster.others(victim)[0])
    for member in cluster.others(victim):
        _check_all_there(member, writer.acknowledged)

    _enlarge(small_disk)
    if cluster.program.kind == "etcd":
        cluster.start()
    other.put(b"after", b"m2")
    wait_until("the member has caught up", lambda: victim.client.value(b"after", serializable=True) == b"m2")
    assert victim.client.status().header.member_id == victim_id
    wait_until("it accepts writes", lambda: victim.client.put(b"through it again"))
    if cluster.program.kind == "raftkv":  # a crashed etcd 3.5.1 may lose applied entries
        _check_all_there(victim, writer.acknowledged)
        cluster.wait_same_hash()


def _save_as_the_manual_says(stopped: Member, disk: Path, other_disk: Path) -> None:
    save = ("snapshot", "save", str(other_disk / "saved.db"))
    _fill_disk(disk / "filler")
    in_place = run_cli((*save, f"--data-dir={stopped.data_dir}"))
    (disk / "filler").unlink()
    assert in_place.returncode == 0 or b"cp -a" in in_place.stderr, in_place.stderr
    subprocess.run(["cp", "-a", stopped.data_dir, other_disk / "copy"], check=True)
    assert run_cli((*save, f"--data-dir={other_disk / 'copy'}")).returncode == 0
    shutil.rmtree(other_disk)


@pytest.mark.beyond_etcd("a crashed etcd 3.5.1 may lose applied entries (pull request 13908)")
def test_follower_restarts_on_its_full_disk(
    small_cluster: Cluster, small_disk: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """RF-73: it says why it does not serve, and causes no election."""
    cluster, victim = small_cluster, small_cluster.members[2]
    cluster.let_lead(cluster.members[0])
    writer = _Writer(cluster.others(victim))
    writer.fill(victim)
    term = cluster.members[0].client.status().raftTerm
    victim.kill9()
    _save_as_the_manual_says(victim, small_disk, tmp_path_factory.mktemp("other-disk"))
    victim.spawn()
    _wait_out_of_rotation(victim, cluster.members[0])
    assert "disk" in _why_not_serving(victim, cluster.members[0])
    cluster.members[0].client.put(b"meanwhile")
    assert cluster.members[0].client.status().raftTerm == term
    _check_all_there(cluster.members[0], writer.acknowledged)
    _enlarge(small_disk)
    wait_until("it has caught up", lambda: victim.client.value(b"meanwhile"))
    _check_all_there(victim, writer.acknowledged)
    cluster.wait_same_hash()


def _fill_disk(file: Path) -> None:
    """Allocate every free block, as another program might."""
    size = 0
    with file.open("wb") as filler:
        for step in (1 << 20, 4096):
            with suppress(OSError):
                while True:
                    os.posix_fallocate(filler.fileno(), size, step)
                    size += step


@pytest.mark.beyond_etcd("etcd exits when its disk is full")
def test_disk_is_repeatedly_filled_and_freed(small_cluster: Cluster, small_disk: Path) -> None:
    """The others keep accepting writes, whichever member is the leader. No alarm remains afterwards."""
    cluster, victim = small_cluster, small_cluster.members[2]
    others = cluster.others(victim)
    writer = _Writer(others)
    _enlarge(small_disk)

    def is_there(value: bytes) -> bool:
        return victim.client.value(b"round") == value

    def compact() -> object:
        return others[0].client.compact(others[0].client.put(b"compacted").header.revision)

    for value, leader in ((b"1", others[0]), (b"2", victim)):
        cluster.let_lead(leader)
        _fill_disk(small_disk / "filler")
        while not _has_full_disk(victim, others[0]):
            writer.put()
        wait_until("the others accept a write", partial(others[1].client.put, b"round", value))
        (small_disk / "filler").unlink()
        wait_until("it has caught up", partial(is_there, value))
        # A leader whose disk was full may still be transferring its leadership, which fails requests in flight.
        wait_until("the history is compacted", compact)
    wait_until("there is no alarm", lambda: not cluster.leader().client.alarms())
    wait_until("it accepts writes", lambda: victim.client.put(b"through it"))
    cluster.wait_same_hash()


def _enlarge(disk: Path) -> None:
    subprocess.run(["mount", "-o", f"remount,size={_LARGER_DISK_MIB}m", str(disk)], check=True)

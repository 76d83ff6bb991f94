"""Three real members in typical use: with etcdctl, like a Kubernetes API server, and through faults.

`make test` runs these, so they stay few and short. The other contract and cluster tests cover the details.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from raftkv import testing
from raftkv.client import EtcdError
from raftkv.pb import rpc_pb2
from tests.support import etcd_tools
from tests.support.cluster import Cluster
from tests.support.ctl_steps import tool_environment
from tests.support.elections import STABLE_LEADER
from tests.support.member_client import DELETE, PUT, Event, MemberClient, WatchStream
from tests.support.patience import EXPIRES_S
from tests.support.processes import Program

_TIMEOUT_S = 60.0


class Etcdctl:
    """The stock etcdctl with the endpoints of all members."""

    def __init__(self, tool: Path, cluster: Cluster, directory: Path) -> None:
        endpoints = ",".join(member.endpoint for member in cluster.members)
        self._command = [str(tool), f"--endpoints={endpoints}", "--dial-timeout=20s", "--command-timeout=30s"]
        self._directory = directory

    def run(self, *words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*self._command, *words],
            input=stdin,
            capture_output=True,
            text=True,
            cwd=self._directory,
            env=tool_environment(),
            timeout=_TIMEOUT_S,
            check=False,
        )

    def __call__(self, *words: str, stdin: str = "") -> str:
        """The stdout of a command that must succeed."""
        done = self.run(*words, stdin=stdin)
        assert done.returncode == 0, f"etcdctl {' '.join(words)}\n{done.stdout}{done.stderr}"
        return done.stdout

    @contextmanager
    def started(self, *words: str) -> Iterator[Callable[[], str]]:
        """Run a command for the duration of the block. Yields a function that reads its next line."""
        with subprocess.Popen(
            [*self._command, *words],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            env=tool_environment(),
        ) as process:
            assert process.stdout is not None
            read_line = process.stdout.readline
            try:
                yield lambda: read_line().rstrip("\n")
            finally:
                process.kill()


@pytest.fixture(scope="module")
def shared_members(subject_program: Program, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three serving members for the tests that leave all of them running."""
    cluster = Cluster(subject_program, tmp_path_factory.mktemp("acceptance"), 3, [STABLE_LEADER])
    try:
        yield cluster.start()
    finally:
        cluster.discard()


@pytest.fixture
def own_members(subject_program: Program, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three running members for a test that kills the leader, and so must wait for an election timeout."""
    cluster = Cluster(subject_program, tmp_path_factory.mktemp("acceptance"), 3, ["--election-timeout=3000"])
    try:
        yield cluster.start()
    finally:
        cluster.discard()


@pytest.fixture
def etcdctl(shared_members: Cluster, tmp_path: Path) -> Etcdctl:
    try:
        tool = etcd_tools.etcdctl("3.5.1", tmp_path)
    except etcd_tools.ToolMissingError as error:
        pytest.skip(str(error))
    return Etcdctl(tool.path, shared_members, tmp_path)


def _revision(response: str) -> int:
    return int(json.loads(response)["header"]["revision"])


def test_etcdctl_reads_and_writes(etcdctl: Etcdctl) -> None:
    """put, get, txn, compaction and del. CT-05: a rejected request gives exit code 1 and a reason."""
    assert etcdctl("put", "a/1", "one") == "OK\n"
    revision = _revision(etcdctl("put", "a/2", "two", "-w", "json"))
    assert etcdctl("get", "a/1") == "a/1\none\n"
    assert etcdctl("get", "--prefix", "a/", "--keys-only").split() == ["a/1", "a/2"]
    changed = etcdctl("txn", stdin='value("a/1") = "one"\n\nput a/1 changed\nget a/2\n\nget a/1\n\n')
    assert changed.split() == ["SUCCESS", "OK", "a/2", "two"]
    assert etcdctl("get", "a/1", f"--rev={revision}", "--print-value-only") == "one\n"
    etcdctl("compaction", "--physical", str(revision + 1))
    failed = etcdctl.run("get", "a/1", f"--rev={revision}")
    assert failed.returncode == 1
    assert "etcdserver: mvcc: required revision has been compacted" in failed.stderr
    assert etcdctl("del", "--prefix", "a/") == "2\n"


def test_etcdctl_watches(etcdctl: Etcdctl) -> None:
    """A watch delivers past events, then new ones."""
    revision = _revision(etcdctl("put", "w", "1", "-w", "json"))
    with etcdctl.started("watch", "w", f"--rev={revision}") as read_line:
        assert [read_line() for _ in range(3)] == ["PUT", "w", "1"]
        etcdctl("del", "w")
        assert [read_line() for _ in range(2)] == ["DELETE", "w"]


def test_a_partitioned_leader_is_replaced_and_acknowledges_nothing() -> None:
    with testing.Cluster(3) as cluster:
        old = cluster.wait_for_leader()
        with old.client(timeout=_TIMEOUT_S) as minority:
            minority.put("k", "before")
            cluster.partition(old)
            with pytest.raises(EtcdError):
                minority.with_timeout(EXPIRES_S).put("unacknowledged", "v")
            with cluster.wait_for_leader().client(timeout=_TIMEOUT_S) as majority:
                assert majority.get("k").value == b"before"
                majority.put("k", "after")
            with pytest.raises(EtcdError):
                minority.with_timeout(EXPIRES_S).get("k")
            cluster.heal()
            assert minority.get("k").value == b"after"


# --- a Kubernetes API server ------------------------------------------------------------------------------------------

_PODS = b"/registry/pods/"
_PODS_END = b"/registry/pods0"


def _write(client: MemberClient, key: bytes, value: bytes, expected: int) -> rpc_pb2.TxnResponse:
    """Create (expected 0) or update a key if it still has the expected revision."""
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value))
    return client.txn(_if_unchanged(key, expected, put))


def _remove(client: MemberClient, key: bytes, expected: int) -> rpc_pb2.TxnResponse:
    delete = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))
    return client.txn(_if_unchanged(key, expected, delete))


def _if_unchanged(key: bytes, expected: int, change: rpc_pb2.RequestOp) -> rpc_pb2.TxnRequest:
    unchanged = rpc_pb2.Compare(
        key=key, target=rpc_pb2.Compare.MOD, result=rpc_pb2.Compare.EQUAL, mod_revision=expected
    )
    read = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=key))
    return rpc_pb2.TxnRequest(compare=[unchanged], success=[change], failure=[read])


def _list(client: MemberClient, limit: int) -> dict[bytes, int]:
    """Read all pods in pages of one revision: key -> the revision of its last change."""
    found: dict[bytes, int] = {}
    start, revision = _PODS, 0
    while True:
        page = client.range(start, _PODS_END, limit=limit, revision=revision)
        found.update((kv.key, kv.mod_revision) for kv in page.kvs)
        if not page.more:
            return found
        start, revision = page.kvs[-1].key + b"\0", revision or page.header.revision


def test_kubernetes_survives_the_loss_of_the_leader_and_a_restart_of_all(own_members: Cluster) -> None:
    """K8-01 to K8-04, K8-08 to K8-10, RF-71: create, list, kill the leader, watch, update, delete, restart all."""
    cluster = own_members
    first, second = (member.client for member in cluster.followers())
    versions: dict[bytes, int] = {}
    for number in range(25):
        key = _PODS + b"default/p%02d" % number
        versions[key] = _write(first, key, b"created", 0).header.revision
    taken = _write(second, _PODS + b"default/p00", b"again", 0)
    assert (taken.succeeded, taken.responses[0].response_range.kvs[0].value) == (False, b"created")
    assert _list(second, limit=10) == versions

    start = max(versions.values()) + 1
    cluster.kill9(cluster.leader())
    cluster.leader()
    expected = []
    with WatchStream(second, _PODS, _PODS_END, start, [("hasleader", "true")]) as watch:
        for number, key in enumerate(list(versions)[:6]):
            change = _remove if number % 2 else partial(_write, value=b"updated")
            done = change(first, key, expected=versions.pop(key))
            assert done.succeeded
            expected.append(Event(start + number, key, DELETE if number % 2 else PUT))
            if not number % 2:
                versions[key] = done.header.revision
        assert watch.events_until(start + 5) == expected

    cluster.start()
    cluster.kill9(*cluster.members)
    cluster.start()
    for member in cluster.members:
        assert _list(member.client, limit=7) == versions
    assert _write(first, _PODS + b"default/new", b"created", 0).header.revision == start + 6
    cluster.wait_same_hash()

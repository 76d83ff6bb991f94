"""Clusters as processes: what members are told, and that they end."""

import os
import signal
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from bench.harness import procfs
from bench.harness.errors import ServerError
from bench.harness.servers import Program, Server, running

SLEEPER = Program("etcd", "1", ("/bin/sh", "-c", 'printf "%s\\n" "$@"; exec sleep 60', "sh"))
FAILING = Program("raftkv", "1", ("/bin/sh", "-c", "echo no room; exit 3", "sh"))


def _told(directory: Path, name: str, last: str = "--log-level=error") -> dict[str, str]:
    """The flags of a member, from what it wrote into its log, once that ends with `last`."""
    log = directory / f"{name}.log"
    _wait(lambda: log.read_text().endswith(f"{last}\n"))
    return dict(line.split("=", 1) for line in log.read_text().splitlines())


def _wait(reached: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + 10
    while not reached():
        assert time.monotonic() < deadline_s
        time.sleep(0.01)


@pytest.mark.parametrize("size", [1, 3])
def test_members_share_a_cluster_and_nothing_else(tmp_path: Path, size: int) -> None:
    names = [f"n{number + 1}" for number in range(size)]
    with running(SLEEPER, tmp_path / "etcd", size, ["--more=1"]) as cluster:
        assert [server.name for server in cluster.servers] == names
        told = [_told(tmp_path / "etcd", name, last="--more=1") for name in names]
        assert len(set(cluster.pids)) == size
    shared = {name: value for name, value in told[0].items() if all(each[name] == value for each in told)}
    peers = dict(peer.split("=") for peer in told[0]["--initial-cluster"].split(","))
    assert peers == {each["--name"]: each["--initial-advertise-peer-urls"] for each in told}
    assert len({each["--listen-client-urls"] for each in told}) == size
    assert len({each["--data-dir"] for each in told}) == size
    assert shared["--initial-cluster-state"] == "new"
    assert (shared["--heartbeat-interval"], shared["--election-timeout"]) == ("100", "1000")
    assert shared["--more"] == "1"


def test_tls_is_mutual_for_clients_and_peers(tmp_path: Path) -> None:
    with running(SLEEPER, tmp_path / "etcd", 1, tls=True):
        told = _told(tmp_path / "etcd", "n1", last="--peer-client-cert-auth=true")
    assert told["--listen-client-urls"].startswith("https://")
    assert told["--listen-peer-urls"].startswith("https://")
    assert told["--client-cert-auth"] == "true"


def test_clusters_end_with_their_block_and_give_the_signal_back(tmp_path: Path) -> None:
    before = signal.getsignal(signal.SIGTERM)
    pids: list[int] = []

    def interrupted() -> None:
        with running(SLEEPER, tmp_path / "etcd", 3) as cluster:
            pids.extend(cluster.pids)
            os.kill(os.getpid(), signal.SIGTERM)
            time.sleep(10)

    with pytest.raises(KeyboardInterrupt):
        interrupted()
    assert len(pids) == 3
    for pid in pids:
        with pytest.raises(OSError, match="No such"):
            procfs.cpu_s(pid)
    assert signal.getsignal(signal.SIGTERM) == before


def test_a_member_that_ends_by_itself_is_missed(tmp_path: Path) -> None:
    with running(FAILING, tmp_path / "raftkv", 2) as cluster:
        _wait(lambda: cluster.running == [])
        with pytest.raises(ServerError, match=r"raftkv n1 ended with exit code 3\nno room"):
            cluster.check_running()


@pytest.mark.parametrize("end", [Server.stop, Server.kill])
def test_a_member_that_was_ended_is_not_missed_and_can_start_again(tmp_path: Path, end: object) -> None:
    assert callable(end)
    with running(SLEEPER, tmp_path / "etcd", 3) as cluster:
        first, second, third = cluster.servers
        told = _told(tmp_path / "etcd", "n2")
        end(second)
        assert cluster.running == [first, third]
        cluster.check_running()
        second.start()
        assert cluster.running == [first, second, third]
        log = tmp_path / "etcd" / "n2.log"
        _wait(lambda: log.read_text().count(f"--listen-peer-urls={told['--listen-peer-urls']}") == 2)


def test_a_member_that_somebody_killed_can_start_again(tmp_path: Path) -> None:
    with running(SLEEPER, tmp_path / "etcd", 1) as cluster:
        (server,) = cluster.servers
        os.kill(server.pid, signal.SIGKILL)
        server.wait_ended()
        assert not server.running
        server.start()
        assert server.running

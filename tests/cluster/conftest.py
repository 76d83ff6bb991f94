"""Fixtures for clusters of real members. A failed test shows the tail of every member's log."""

import shutil
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack

import pytest

from tests.support.cluster import Cluster
from tests.support.elections import STABLE_LEADER
from tests.support.processes import Program

NewCluster = Callable[..., Cluster]
_clusters = pytest.StashKey[list[Cluster]]()
_failed = pytest.StashKey[bool]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        item.stash[_failed] = True
        for cluster in item.stash.get(_clusters, []):
            report.sections.append((f"members in {cluster.directory}", cluster.logs()))
    return report


@pytest.fixture
def new_cluster(
    request: pytest.FixtureRequest, subject_program: Program, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[NewCluster]:
    """`new_cluster(size, "--flag=x")` creates a cluster without starting it. `program` replaces the subject.

    The members have a long election timeout, unless `failover=True` asks for the default one.
    """
    with ExitStack() as stack:

        def make(size: int = 3, *flags: str, program: Program = subject_program, failover: bool = False) -> Cluster:
            flags = flags if failover else (STABLE_LEADER, *flags)
            cluster = Cluster(program, tmp_path_factory.mktemp("cluster"), size, flags)
            request.node.stash.setdefault(_clusters, []).append(cluster)
            stack.callback(_clean_up, request.node, cluster)
            return cluster

        yield make


@pytest.fixture
def cluster(new_cluster: NewCluster) -> Cluster:
    """Three running members with a stable leader."""
    return new_cluster().start()


@pytest.fixture
def failover_cluster(new_cluster: NewCluster) -> Cluster:
    """Three running members that replace a leader quickly. The test must tolerate an election at any time."""
    return new_cluster(failover=True).start()


class _Shared:
    """Holds the shared cluster until a test fails or leaves a member down."""

    def __init__(self) -> None:
        self.cluster: Cluster | None = None

    def end(self) -> None:
        if self.cluster is not None:
            self.cluster.end()
            shutil.rmtree(self.cluster.directory)
            self.cluster = None


@pytest.fixture(scope="session")
def _shared() -> Iterator[_Shared]:
    holder = _Shared()
    try:
        yield holder
    finally:
        holder.end()


@pytest.fixture
def shared_cluster(
    request: pytest.FixtureRequest,
    _shared: _Shared,
    subject_program: Program,
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Cluster]:
    """Three running members with a stable leader, reused across tests because a start is expensive.

    A test must leave them running, and must tolerate the keys and leases of earlier tests.
    """
    if _shared.cluster is None:
        _shared.cluster = Cluster(subject_program, tmp_path_factory.mktemp("cluster"), 3, [STABLE_LEADER])
        _shared.cluster.start()
    request.node.stash.setdefault(_clusters, []).append(_shared.cluster)
    yield _shared.cluster
    if request.node.stash.get(_failed, False) or len(_shared.cluster.serving()) != 3:
        _shared.end()


def _clean_up(item: pytest.Item, cluster: Cluster) -> None:
    cluster.end()
    if not item.stash.get(_failed, False):
        shutil.rmtree(cluster.directory)

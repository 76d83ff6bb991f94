"""Fixtures that pytest loads wherever raftkv is installed: `raftkv_server`, `raftkv_client`, `raftkv_cluster`.

All tests of a run (or of a pytest-xdist worker) share one server and one cluster. Before each test they are reset to be
running, connected and empty. The links that a test creates are healed when it ends, and closed after its fixtures. The
report of a failed test includes the end of the members' logs.

To configure them, override `raftkv_options` in conftest.py:

    @pytest.fixture(scope="session")
    def raftkv_options():
        return {"tls": True, "flags": ["--max-txn-ops=512"]}
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final, TypeVar

import pytest

if TYPE_CHECKING:  # pytest imports this module in every project where raftkv is installed
    from raftkv.client import Client
    from raftkv.testing import Cluster, Server

_Members = TypeVar("_Members", "Server", "Cluster")
_in_use: Final[dict[pytest.Item, list[Server | Cluster]]] = {}
"""By test. Not in its stash, which would keep pytest 6 from starting wherever raftkv is installed."""


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    """Heals the links before any fixture is torn down, so that the test's program can shut down in order."""
    for members in _in_use.pop(item, ()):
        members.heal()


def _lend(members: _Members, test: pytest.Item) -> Iterator[_Members]:
    members.reset()
    _in_use.setdefault(test, []).append(members)
    yield members
    members.close_links()
    test.add_report_section("teardown", "raftkv log", members.log_tail())


@pytest.fixture(scope="session")
def raftkv_options() -> dict[str, Any]:
    """The arguments of `raftkv.testing.Server` and `Cluster` for the other fixtures. Override it to change them."""
    return {}


@pytest.fixture(scope="session")
def _raftkv_server(raftkv_options: dict[str, Any]) -> Iterator[Server]:
    from raftkv.testing import Server

    with Server(**raftkv_options) as server:
        yield server


@pytest.fixture(scope="session")
def _raftkv_cluster(raftkv_options: dict[str, Any]) -> Iterator[Cluster]:
    from raftkv.testing import Cluster

    with Cluster(**raftkv_options) as cluster:
        yield cluster


@pytest.fixture
def raftkv_server(_raftkv_server: Server, request: pytest.FixtureRequest) -> Iterator[Server]:
    """A running raftkv with an empty store: a `raftkv.testing.Server`."""
    yield from _lend(_raftkv_server, request.node)


@pytest.fixture
def raftkv_client(raftkv_server: Server) -> Iterator[Client]:
    """A `raftkv.client.Client` of `raftkv_server`."""
    with raftkv_server.client() as client:
        yield client


@pytest.fixture
def raftkv_cluster(_raftkv_cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Three running members with empty stores, which a test may kill, pause and partition: a
    `raftkv.testing.Cluster`."""
    yield from _lend(_raftkv_cluster, request.node)

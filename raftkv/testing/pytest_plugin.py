"""Fixtures that pytest loads wherever raftkv is installed: `raftkv_server`, `raftkv_client`, `raftkv_cluster`.

All tests of a run (or of a pytest-xdist worker) share one server and one cluster. Before each test they are reset to be
running, connected and empty. The report of a failed test includes the end of their logs.

To configure them, override `raftkv_options` in conftest.py:

    @pytest.fixture(scope="session")
    def raftkv_options():
        return {"tls": True, "flags": ["--max-txn-ops=512"]}
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:  # pytest imports this module in every project where raftkv is installed
    from raftkv.client import Client
    from raftkv.testing import Cluster, Server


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
    _raftkv_server.reset()
    yield _raftkv_server
    request.node.add_report_section("teardown", "raftkv log", _raftkv_server.log_tail())


@pytest.fixture
def raftkv_client(raftkv_server: Server) -> Iterator[Client]:
    """A `raftkv.client.Client` of `raftkv_server`."""
    with raftkv_server.client() as client:
        yield client


@pytest.fixture
def raftkv_cluster(_raftkv_cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Three running members with empty stores, which a test may kill, pause and partition: a
    `raftkv.testing.Cluster`."""
    _raftkv_cluster.reset()
    yield _raftkv_cluster
    request.node.add_report_section("teardown", "raftkv log", _raftkv_cluster.log_tail())

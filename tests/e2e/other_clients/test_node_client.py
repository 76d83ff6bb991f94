"""The JavaScript client etcd3 (npm) against a running server: node/clients.js checks every response."""

from __future__ import annotations

import pytest

from tests.e2e.other_clients import node_program
from tests.e2e.other_clients.client_program import RunScenario, check_it_can_fail, run_restart_scenario, scenario_runner
from tests.e2e.other_clients.client_table import RecordClient
from tests.support.processes import Server

pytestmark = pytest.mark.nightly

_ON_ONE_SERVER = {
    "kv": "keys, ranges, namespaces, error messages",
    "transactions": "transactions and software transactions",
    "watches": "watches",
    "leases": "leases and keep-alive",
    "locks": "locks",
    "elections": "elections",
    "maintenance": "status, alarms, snapshot, defragmentation",
}
"""Scenario -> the client features that it uses."""


@pytest.fixture(scope="session")
def node_command(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    return node_program.install(tmp_path_factory.mktemp("node-client"))


@pytest.fixture
def run_scenario(request: pytest.FixtureRequest, record_client: RecordClient) -> RunScenario:
    version = node_program.client_version()
    return scenario_runner(request, record_client, "node_command", "JavaScript etcd3", "etcd3", version)


@pytest.mark.parametrize("scenario", _ON_ONE_SERVER)
def test_node_client(run_scenario: RunScenario, client_server: Server, scenario: str) -> None:
    run_scenario(scenario, _ON_ONE_SERVER[scenario], [client_server.endpoint])


def test_node_client_survives_a_restart(run_scenario: RunScenario, raftkv_server: Server) -> None:
    """L-53: the server is killed and comes back; watches resume, and leases are kept."""
    run_restart_scenario(run_scenario, raftkv_server)


def test_node_client_with_users_and_roles(run_scenario: RunScenario, auth_server: Server) -> None:
    run_scenario("users", "users, roles, tokens", [auth_server.endpoint])


def test_failed_check_fails_the_node_program(node_command: list[str], client_server: Server) -> None:
    check_it_can_fail(node_command, client_server)

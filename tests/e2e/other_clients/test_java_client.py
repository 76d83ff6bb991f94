"""The Java client jetcd against a running server: java/Clients.java checks every response."""

from __future__ import annotations

import pytest

from tests.e2e.other_clients import java_program
from tests.e2e.other_clients.client_program import RunScenario, check_it_can_fail, run_restart_scenario, scenario_runner
from tests.e2e.other_clients.client_table import RecordClient
from tests.support.processes import Server

pytestmark = pytest.mark.nightly

_ON_ONE_SERVER = {
    "kv": "keys, ranges, compaction, error messages",
    "transactions": "transactions",
    "watches": "watches",
    "leases": "leases and keep-alive",
    "locks": "the Lock service",
    "elections": "the Election service",
    "maintenance": "status, alarms, hash, snapshot, defragmentation",
}
"""Scenario -> the client features that it uses."""
_RULES = {"locks": "LK-01, LK-04, LK-06: locks", "elections": "EL-01, EL-04 to EL-07: elections"}


@pytest.fixture(scope="session")
def java_command(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    directory = tmp_path_factory.mktemp("java-client")
    return java_program.build(directory, tmp_path_factory.getbasetemp().parent / "java-client.lock")


@pytest.fixture
def run_scenario(request: pytest.FixtureRequest, record_client: RecordClient) -> RunScenario:
    version = java_program.client_version()
    return scenario_runner(request, record_client, "java_command", "Java jetcd", "jetcd", version)


@pytest.mark.parametrize("scenario", [pytest.param(name, id=_RULES.get(name, name)) for name in _ON_ONE_SERVER])
def test_java_client(run_scenario: RunScenario, client_server: Server, scenario: str) -> None:
    run_scenario(scenario, _ON_ONE_SERVER[scenario], [client_server.endpoint])


def test_java_client_survives_a_restart(run_scenario: RunScenario, raftkv_server: Server) -> None:
    """L-53: the server is killed and comes back; watches resume, and leases are kept."""
    run_restart_scenario(run_scenario, raftkv_server)


def test_java_client_with_users_and_roles(run_scenario: RunScenario, auth_server: Server) -> None:
    run_scenario("users", "users, roles, tokens", [auth_server.endpoint])


def test_failed_check_fails_the_java_program(java_command: list[str], client_server: Server) -> None:
    check_it_can_fail(java_command, client_server)

"""The etcd clients that Python programs use, each in one process with raftkv, against a running server.

etcd3 0.12.0 is not among them: its generated code cannot be imported with protobuf 4 or newer. pyetcd
(package etcd-sdk-python) is its maintained fork with the same calls.
"""

import importlib.util
import subprocess
import sys
from pathlib import Path

import pytest

from tests.e2e.other_clients.client_table import RecordClient
from tests.support.processes import Server, clean_environment

pytestmark = pytest.mark.slow  # the clients wait for leases to expire

_ROOT = Path(__file__).parents[3]
_PACKAGES = {"aetcd": "aetcd", "pyetcd": "etcd-sdk-python"}
_CASES = {
    "put_get_delete": "keys",
    "transaction": "transactions",
    "watch_and_cancel": "watches",
    "lease_keep_alive": "leases",
    "lock": "locks",
    "status_and_members": "status, members, alarms",
    "compacted_revision": "compaction",
    "many_watches": "many watches on one stream",
    "keep_alive_beyond_ttl": "lease renewal and expiry",
    "contended_locks": "locks under contention",
    "transactions_compete": "transactions under contention",
    "maintenance": "snapshot, hash, defragmentation",
}
"""Driver case -> the client features that it uses."""
_GATEWAY_CASES = {
    **{("etcd3gw", case): _CASES[case] for case in tuple(_CASES)[:6]},
    ("etcd3gw", "many_watches"): "many watches",
    ("etcd3gw", "contended_locks"): "locks under contention",
    ("etcd3gw", "rejections"): "errors",
    ("tooz", "groups"): "groups and their members",
    ("tooz", "locks"): "locks",
    ("tooz", "abandoned_lock"): "lock expiry",
    ("patroni", "one_leads"): "members, the race for the leader key",
    ("patroni", "another_takes_over"): "watching the leader key",
}
_REQUIRED_MODULES = {"etcd3gw": ("etcd3gw",), "tooz": ("tooz", "etcd3gw"), "patroni": ("patroni", "etcd", "psycopg")}


def _drive(client: str, case: str, order: str, server: Server) -> None:
    if importlib.util.find_spec(client) is None:
        pytest.skip(f"the client library {client} is not installed")
    done = subprocess.run(
        [sys.executable, "-m", f"{__package__}.drive_{client}", case, order, str(server.client_port)],
        cwd=_ROOT,
        capture_output=True,
        text=True,
        env=clean_environment(),
        timeout=90,
        check=False,
    )
    assert done.returncode == 0, f"{client} {case} failed\n{done.stdout}{done.stderr}\n{server.log_tail()}"


@pytest.mark.parametrize("case", _CASES)
@pytest.mark.parametrize("client", _PACKAGES)
def test_client_works_in_one_process_with_raftkv(
    request: pytest.FixtureRequest, record_client: RecordClient, client: str, case: str
) -> None:
    record_client.package(_PACKAGES[client], client, _CASES[case])
    # The hash of the shared store changes whenever a lease of an earlier test expires.
    server = request.getfixturevalue("raftkv_server" if case == "maintenance" else "client_server")
    _drive(client, case, "raftkv-first", server)


@pytest.mark.parametrize("client", _PACKAGES)
def test_client_may_be_imported_before_raftkv(client_server: Server, client: str) -> None:
    _drive(client, "put_get_delete", "client-first", client_server)


@pytest.mark.parametrize("client", _PACKAGES)
def test_client_logs_in(server_with_users: Server, record_client: RecordClient, client: str) -> None:
    record_client.package(_PACKAGES[client], client, "a user with a password")
    _drive(client, "login", "raftkv-first", server_with_users)


@pytest.mark.parametrize(("client", "case"), _GATEWAY_CASES)
def test_gateway_client(client_server: Server, record_client: RecordClient, client: str, case: str) -> None:
    """H-20 to H-32."""
    record_client.package(client, client, _GATEWAY_CASES[client, case])
    if any(importlib.util.find_spec(module) is None for module in _REQUIRED_MODULES[client]):
        record_client.skip("the client library is not installed")
    _drive(client, case, "raftkv-first", client_server)

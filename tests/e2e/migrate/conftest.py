"""Two independent single-node clusters."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import pytest

from raftkv.client import Client
from raftkv.testing._leftovers import clear_store
from tests.e2e.migrate.support import RunImport
from tests.support.cli import run_cli
from tests.support.processes import RAFTKV, Server


def _member(directory: pytest.TempPathFactory, name: str) -> Iterator[Server]:
    server = Server(RAFTKV, directory.mktemp(name), ("--bcrypt-cost=4",))
    try:
        yield server.start()
    finally:
        server.stop()


@pytest.fixture(scope="session")
def old_member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    yield from _member(tmp_path_factory, "old")


@pytest.fixture(scope="session")
def new_member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    yield from _member(tmp_path_factory, "new")


@pytest.fixture(scope="session")
def run_import() -> Iterator[RunImport]:
    def run(*argv: str, environ: Mapping[str, str] | None = None) -> tuple[int, str]:
        done = run_cli(("import", "--command-timeout=60s", *argv), environ=environ)
        return done.returncode, (done.stdout + done.stderr).decode()

    return run


def _emptied(server: Server) -> Iterator[Client]:
    with Client(server.endpoint, timeout=60) as client:
        assert not client.auth.is_enabled()
        assert not client.maintenance.alarms()
        clear_store(client)
        yield client
        for user in client.auth.users():
            client.auth.delete_user(user)
        for role in client.auth.roles():
            client.auth.delete_role(role)


@pytest.fixture
def source(old_member: Server) -> Iterator[Client]:
    """Empty at first."""
    yield from _emptied(old_member)


@pytest.fixture
def target(new_member: Server) -> Iterator[Client]:
    """Empty at first."""
    yield from _emptied(new_member)


@pytest.fixture
def sides(source: Client, target: Client) -> tuple[str, ...]:
    """The flags that name both."""
    return ("--from", source.endpoints[0], "--endpoints", target.endpoints[0])

"""One member for all tests of raftkv's client, and an empty store for each."""

import socket
from collections.abc import Iterator

import pytest

from raftkv.client import Client
from tests.support.processes import Program, Server


@pytest.fixture(scope="session")
def shared_server(subject_program: Program, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    server = Server(subject_program, tmp_path_factory.mktemp("client"))
    try:
        yield server.start()
    finally:
        server.stop()


@pytest.fixture
def endpoint(shared_server: Server) -> str:
    with Client(shared_server.endpoint, timeout=60) as client:
        client.delete(prefix="")
    return shared_server.endpoint


@pytest.fixture
def client(endpoint: str) -> Iterator[Client]:
    with Client(endpoint, timeout=60) as client:
        yield client


@pytest.fixture
def closed_endpoint() -> Iterator[str]:
    """A port that refuses connections. It stays bound, so that no other process can take it."""
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{sock.getsockname()[1]}"

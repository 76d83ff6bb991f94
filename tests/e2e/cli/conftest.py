"""A member for each test module, and a fast way to run commands against it."""

import subprocess
from collections.abc import Iterator

import pytest

from tests.support.cli import Run, run_cli
from tests.support.processes import RAFTKV, Server


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    server = Server(RAFTKV, tmp_path_factory.mktemp("member"), ("--bcrypt-cost=4",))
    server.start()
    try:
        yield server
    finally:
        server.stop()


@pytest.fixture
def run(member: Server) -> Run:
    def call(*argv: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        return run_cli(argv, stdin, environ={"ETCDCTL_ENDPOINTS": member.endpoint})

    return call

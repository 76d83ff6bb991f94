"""Real programs that use three members, of which they prefer the first.

Each is a generator. Up to its `yield` it connects, while all members serve. Afterwards the first member does not, and
the generator raises an exception if its program suffers from that.
"""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import NamedTuple

import pytest

from bench.harness.ports import free_port
from raftkv.client import Client
from raftkv.pb import rpc_pb2
from raftkv.system.launcher.ports import HOST
from tests.support import manual
from tests.support.endpoints import is_open
from tests.support.grpc_calls import Calls, connect
from tests.support.processes import START_S
from tests.support.waiting import wait_until

EXPIRES_S = 2.0
"""How long a call waits for a member that holds it."""
DEBIAN_PYTHON = "/usr/bin/python3"
PATRONI = Path("/usr/lib/python3/dist-packages/patroni")
PUT = ("POST", "/v3/kv/put", json.dumps({"key": "aw=="}))


class Setup(NamedTuple):
    endpoints: list[str]
    directory: Path
    go_client: Path
    go_lists: Path


def require_programs() -> None:
    if not (shutil.which("haproxy") and PATRONI.exists() and PATRONI.with_name("etcd").exists()):
        pytest.skip("needs Debian's packages haproxy, patroni and python3-etcd")


@contextmanager
def running(*command: object, **options) -> Iterator[subprocess.Popen]:
    with subprocess.Popen(list(map(str, command)), text=True, **options) as program:
        try:
            yield program
        finally:
            program.kill()


def program(*command: object) -> Iterator[None]:
    """For a program that prints a line when it has connected, and continues when it has read one."""
    with running(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as started:
        assert started.stdout.readline()
        yield
        started.communicate("\n")
        assert started.returncode == 0


def go(setup: Setup) -> Iterator[None]:
    return program(setup.go_client, "rotation", ",".join(setup.endpoints))


def range_stream(setup: Setup) -> Iterator[None]:
    return program(setup.go_lists, *setup.endpoints)


def patroni(setup: Setup) -> Iterator[None]:
    return program(DEBIAN_PYTHON, "-I", Path(__file__).with_name("patroni_leader.py"), *setup.endpoints)


def grpcio(setup: Setup) -> Iterator[None]:
    """Like Java's client, it stays with the first endpoint that completes a handshake."""
    with connect(f"ipv4:{','.join(setup.endpoints)}") as channel:
        put = Calls(channel).KV.Put
        put(rpc_pb2.PutRequest(key=b"grpcio"), timeout=START_S)
        yield
        put(rpc_pb2.PutRequest(key=b"grpcio"), timeout=START_S)


def own_client(setup: Setup) -> Iterator[None]:
    with Client(setup.endpoints, timeout=START_S) as client:
        client.put("own", "before")
        yield
        with Client(setup.endpoints[1:], timeout=START_S) as other:
            other.put("own", "old")
            for each in setup.endpoints[1:]:  # a linearizable read, after which that member has it
                with Client(each, timeout=START_S) as reader:
                    reader.get("own")
        assert client.get("own", serializable=True).value == b"old"
        client.put("own", "v")


def status_of_put(connection: HTTPConnection) -> int | None:
    """None without a response."""
    with suppress(OSError, HTTPException):
        connection.request(*PUT)
        response = connection.getresponse()
        response.read()
        return response.status
    return None


def gateway(setup: Setup) -> Iterator[None]:
    """It takes the next member only if it gets no response."""
    with closing(HTTPConnection(setup.endpoints[0], timeout=START_S)) as first:
        assert status_of_put(first) == 200
        yield
        first.sock.settimeout(EXPIRES_S)
        status = status_of_put(first)
    with closing(HTTPConnection(setup.endpoints[0], timeout=EXPIRES_S)) as again:
        status = status or status_of_put(again)
    with closing(HTTPConnection(setup.endpoints[1], timeout=START_S)) as second:
        assert (status or status_of_put(second)) == 200


def haproxy(setup: Setup, *, asks_readyz: bool) -> Iterator[None]:
    """With the manual's configuration. The other members are backups, so that the first one's checks decide."""
    [config] = manual.blocks("haproxy", manual.section("docs/operations/setup.md", "A load balancer"))
    port, path = free_port(), setup.directory / f"haproxy-{asks_readyz}.cfg"
    config = config.replace(":2379\n", f"{HOST}:{port}\n", 1).replace("inter 1s", "inter 200ms")
    for number, endpoint in enumerate(setup.endpoints, 1):
        config = config.replace(f"10.0.0.{number}:2379", endpoint + " backup" * (number > 1))
    path.write_text(config if asks_readyz else re.sub(".*httpchk.*\n", "", config))

    def succeeds() -> bool:
        with closing(HTTPConnection(HOST, port, timeout=EXPIRES_S)) as connection:
            return status_of_put(connection) == 200

    with running("haproxy", "-q", "-db", "-f", path):
        wait_until("HAProxy forwards a put", succeeds, START_S)
        yield
        will_move = asks_readyz or not is_open(setup.endpoints[0])
        wait_until("HAProxy has chosen another member", succeeds, START_S if will_move else EXPIRES_S)


CLIENTS = {
    "Go": go,
    "RangeStream": range_stream,
    "grpcio": grpcio,
    "raftkv.client": own_client,
    "JSON gateway": gateway,
    "Patroni": patroni,
    "HAProxy with TCP checks": lambda setup: haproxy(setup, asks_readyz=False),
    "HAProxy with /readyz": lambda setup: haproxy(setup, asks_readyz=True),
}

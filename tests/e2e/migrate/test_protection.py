"""`import` and `make-mirror` copy the keys of a protected cluster into an open one only if they are told to."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from raftkv.client import Client
from raftkv.errors import StartError
from raftkv.tools.migrate.protection import require_protected_target
from tests.contract.support import GRPCIO
from tests.support.certificates import Authority
from tests.support.cli import run_cli
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Program, Server, clean_environment, free_port
from tests.support.secure import SecureServer
from tests.support.waiting import wait_until

FLAG = "--allow-unprotected"


class Store(NamedTuple):
    url: str
    arguments: dict[str, str]
    """Those of `Client` that get a caller in."""

    def client(self) -> Client:
        options: dict[str, Any] = self.arguments
        return Client(self.url, timeout=PATIENCE_S, **options)

    def flags(self, side: str) -> list[str]:
        return [f"--{side}{'cacert' if name == 'ca' else name}={value}" for name, value in self.arguments.items()]

    def connection(self) -> dict[str, Any]:
        return {"endpoints": [self.url], "timeout": PATIENCE_S, **self.arguments}


@contextmanager
def running(kind: str, directory: Path, program: Program = RAFTKV, *flags: str) -> Iterator[Store]:
    """The kinds that begin with "open" take credentials, but do not need them."""
    login = {"user": "root", "password": "secret"}
    server: Server
    if kind == "certificate":
        server = secure = SecureServer(program, directory, flags)
        files = {"ca": secure.authority.ca, "cert": secure.admin.cert, "key": secure.admin.key}
        store = Store(server.client_url, {name: str(path) for name, path in files.items()})
    elif kind == "open with TLS":
        authority, url = Authority(directory / "pki"), f"https://127.0.0.1:{free_port()}"
        own, caller = authority.server(), authority.client("caller")
        server = Server(program, directory, [f"--cert-file={own.cert}", f"--key-file={own.key}"])
        server.client_url += f",{url}"
        store = Store(url, {"ca": str(authority.ca), "cert": str(caller.cert), "key": str(caller.key)})
    else:
        server = Server(program, directory, ["--bcrypt-cost=4"])
        store = Store(server.client_url, login)
    try:
        server.start()
        if kind == "password":
            with Client(server.endpoint, timeout=PATIENCE_S) as client:
                client.auth.add_user("root", "secret")
                client.auth.grant_role("root", "root")
                client.auth.enable()
        yield store
    finally:
        server.stop()


@pytest.fixture(scope="module")
def stores(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Store]]:
    with ExitStack() as stack:
        kinds = ("password", "certificate", "open", "open with TLS")
        found = {kind: stack.enter_context(running(kind, tmp_path_factory.mktemp("store"))) for kind in kinds}
        for store in found.values():
            with store.client() as client:
                client.put("from/key", "value")
        yield found


def command(name: str, source: Store, target: Store, prefix: str) -> list[str]:
    keys = ["--prefix=from/", f"--dest-prefix={prefix}", f"--command-timeout={PATIENCE_S}s"]
    if name == "import":
        sides = [f"--from={source.url}", *source.flags("from-"), f"--endpoints={target.url}", *target.flags("")]
        return [name, *sides, *keys, "--until-synced"]
    return [name, f"--endpoints={source.url}", *source.flags(""), *target.flags("dest-"), *keys, target.url]


def copies(argv: list[str], target: Store, prefix: str) -> None:
    """Runs the command until the key has arrived."""
    process = subprocess.Popen(
        [sys.executable, "-m", "raftkv", *argv], env=clean_environment(), stdin=subprocess.DEVNULL
    )
    try:
        with target.client() as client:
            wait_until("the key is copied", lambda: client.get(f"{prefix}key") is not None)
    finally:
        process.kill()
        process.wait()


@pytest.fixture
def prefix(request: pytest.FixtureRequest) -> str:
    return f"{request.node.name}/"


@pytest.mark.parametrize("name", ["import", "make-mirror"])
@pytest.mark.parametrize(("source", "target"), [("password", "open"), ("certificate", "open with TLS")])
def test_protected_keys_reach_an_open_cluster_only_with_the_flag(
    stores: dict[str, Store], name: str, source: str, target: str, prefix: str
) -> None:
    argv = command(name, stores[source], stores[target], prefix)
    with stores[target].client() as client:
        before = client.put("mark", "").revision
        done = run_cli(argv)
        assert (done.returncode, FLAG in done.stderr.decode()) == (1, True), done.stderr
        assert client.put("mark", "").revision == before + 1
    copies([*argv, FLAG], stores[target], prefix)


@pytest.mark.parametrize("name", ["import", "make-mirror"])
@pytest.mark.parametrize(
    ("source", "target"),
    [("password", "certificate"), ("certificate", "password"), ("open", "open with TLS"), ("open with TLS", "open")],
)
def test_a_copy_that_loses_no_protection_needs_no_flag(
    stores: dict[str, Store], name: str, source: str, target: str, prefix: str
) -> None:
    copies(command(name, stores[source], stores[target], prefix), stores[target], prefix)


async def assert_protected(store: Store, stores: dict[str, Store]) -> None:
    await require_protected_target(stores["password"].connection(), store.connection())
    with pytest.raises(StartError, match="anyone could read"):
        await require_protected_target(store.connection(), stores["open"].connection())


@pytest.mark.parametrize("kind", ["password", "certificate"])
async def test_the_protection_of_etcd_is_recognized(
    stores: dict[str, Store], etcd_program: Program, kind: str, tmp_path: Path
) -> None:
    with running(kind, tmp_path, etcd_program) as store:
        await assert_protected(store, stores)


@pytest.mark.parametrize("rpc_server", [GRPCIO])
async def test_a_server_that_closes_without_an_alert_is_protected(
    stores: dict[str, Store], rpc_server: str, tmp_path: Path
) -> None:
    with running("certificate", tmp_path, RAFTKV, f"--rpc-server={rpc_server}") as store:
        await assert_protected(store, stores)

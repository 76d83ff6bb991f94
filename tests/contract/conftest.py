"""Members for the contract tests: most tests share one per worker; those that need an empty store start their own.

Tests run on raftkv's own RPC server. Those marked `all_rpc_servers` run on grpcio's server, too, and those marked
`through_proxy` with etcd's gRPC proxy between their watch streams and the member.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress

import grpc
import pytest

from tests.contract.auth import CHEAP_HASHES, Guarded
from tests.contract.gateway import Gateway, Lines
from tests.contract.support import GRPCIO, Client, StartServer, new_prefix
from tests.support.endpoints import open_channel
from tests.support.grpc_calls import CHANNEL_OPTIONS, Calls, connect
from tests.support.grpc_proxy import grpc_proxy
from tests.support.processes import Program, Server

_ETCD = os.environ.get("RAFTKV_TEST_SUBJECT") == "etcd"
_NATIVE = "native"
_PROXY = "proxy"


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "all_rpc_servers(quick): also runs on grpcio's server; if quick, in make test")
    config.addinivalue_line("markers", "native_only(reason): needs a feature that the grpcio server lacks")
    config.addinivalue_line("markers", "through_proxy: also runs with its watches behind etcd's gRPC proxy")
    config.addinivalue_line("markers", "direct_only(reason): fails behind that proxy with etcd too")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """The RPC servers share their handlers, but those take other branches under grpcio, whose calls have no flow."""
    servers = ["etcd" if _ETCD else _NATIVE]
    if not _ETCD and (mark := metafunc.definition.get_closest_marker("all_rpc_servers")):
        servers.append("grpcio" if mark.kwargs.get("quick") else GRPCIO)
    for fixture, scope in (("shared_server", "session"), ("start_server", "function")):
        if fixture in metafunc.fixturenames:
            proxy = [pytest.param(_PROXY, marks=pytest.mark.slow)] if _runs_through_proxy(metafunc) else []
            metafunc.parametrize(fixture, servers + proxy, indirect=True, scope=scope)


def _runs_through_proxy(metafunc: pytest.Metafunc) -> bool:
    marks = {each.name for each in metafunc.definition.iter_markers()}
    return "through_proxy" in marks and "direct_only" not in marks and "client" in metafunc.fixturenames


@pytest.fixture(scope="session")
def shared_server(
    request: pytest.FixtureRequest, subject_program: Program, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Server]:
    """The member that most tests share, on the RPC server that the test selects."""
    if subject_program.kind == "etcd":
        flags = ["--experimental-watch-progress-notify-interval=200ms"]
    else:
        rpc_server = _NATIVE if request.param == _PROXY else request.param
        flags = ["--watch-progress-notify-interval=200ms", f"--rpc-server={rpc_server}"]
    server = Server(subject_program, tmp_path_factory.mktemp("contract"), flags)
    try:
        yield server.start()
    finally:
        server.stop()


@pytest.fixture(scope="session")
def shared_client(shared_server: Server) -> Iterator[Client]:
    with connect(shared_server.endpoint) as channel:
        yield Client(channel)


@pytest.fixture
def client(request: pytest.FixtureRequest, shared_server: Server, shared_client: Client) -> Iterator[Client]:
    """A client of the shared member. Nothing else writes to it while the test runs, not even an expiring lease."""
    if request.node.callspec.params["shared_server"] == _PROXY:
        etcd, directory = request.getfixturevalue("etcd_program"), request.getfixturevalue("tmp_path")
        with grpc_proxy(etcd, shared_server.endpoint, directory) as address, connect(address) as channel:
            proxied = Client(shared_client.channel)
            proxied.calls.Watch = Calls(channel).Watch
            yield proxied
    else:
        yield shared_client
    for lease_id in shared_client.leases():
        with suppress(grpc.RpcError):  # it may have just expired
            shared_client.revoke(lease_id)


@pytest.fixture
def connected_slowly() -> Iterator[Callable[[Server], Client]]:
    """Like `connected`, but with a fixed receive window, so that a client that does not read causes backpressure.

    By default grpcio grows the window with the connection's traffic, until it buffers tens of megabytes.
    """
    options = [*CHANNEL_OPTIONS, ("grpc.http2.bdp_probe", 0)]
    with ExitStack() as stack:
        yield lambda server: Client(stack.enter_context(open_channel(server.endpoint, options)))


@pytest.fixture
def slow_client(shared_server: Server, connected_slowly: Callable[[Server], Client]) -> Client:
    """A client of the shared member, with a fixed receive window."""
    return connected_slowly(shared_server)


@pytest.fixture
def prefix() -> bytes:
    """Keys below it belong to this test alone."""
    return new_prefix()


@pytest.fixture
def start_server(
    request: pytest.FixtureRequest, subject_program: Program, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[StartServer]:
    """`start_server("--flag=x")`: starts a member for this test alone."""
    marker = request.node.get_closest_marker("native_only")
    if marker is not None and request.param == "grpcio":
        pytest.skip(marker.args[0])
    own = [] if request.param == "etcd" else [f"--rpc-server={request.param}"]
    with ExitStack() as stack:

        def start(*flags: str) -> Server:
            server = Server(subject_program, tmp_path_factory.mktemp("contract"), [*own, *flags])
            stack.callback(server.stop)
            return server.start()

        yield start


@pytest.fixture
def connected() -> Iterator[Callable[[Server], Client]]:
    """`connected(server)`: a client, closed when the test ends."""
    with ExitStack() as stack:
        yield lambda server: Client(stack.enter_context(connect(server.endpoint)))


@pytest.fixture
def fresh(start_server: StartServer, connected: Callable[[Server], Client]) -> Client:
    """A client of an empty member."""
    return connected(start_server())


@pytest.fixture(scope="session")
def guarded_server(
    shared_server: Server, subject_program: Program, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Server]:
    """A shared member with auth enabled, and a low bcrypt cost. Its tokens last through any pause between tests."""
    kind = next((flag for flag in shared_server.command() if flag.startswith("--rpc-server=")), None)
    flags = [CHEAP_HASHES, "--auth-token-ttl=86400", *([kind] if kind else [])]
    server = Server(subject_program, tmp_path_factory.mktemp("guarded"), flags)
    try:
        yield server.start()
    finally:
        server.stop()


@pytest.fixture(scope="session")
def guarded(guarded_server: Server) -> Iterator[Guarded]:
    """Its users. A test adds its own and leaves the others alone."""
    with connect(guarded_server.endpoint) as channel:
        yield Guarded(Client(channel))


@pytest.fixture(scope="session")
def gateway_server(subject_program: Program, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A member that serves HTTP on its client port, which the grpcio server cannot."""
    made = Server(subject_program, tmp_path_factory.mktemp("gateway"), [CHEAP_HASHES])
    try:
        yield made.start()
    finally:
        made.stop()


@pytest.fixture(scope="session")
def gateway(gateway_server: Server) -> Gateway:
    return Gateway(gateway_server)


@pytest.fixture
def opened() -> Iterator[Callable[[Lines], Lines]]:
    """`opened(gateway.stream(...))`: closed when the test ends."""
    with ExitStack() as stack:

        def keep(lines: Lines) -> Lines:
            stack.callback(lines.close)
            return lines

        yield keep


@pytest.fixture
def key() -> bytes:
    """A key, also usable as a prefix, that belongs to this test alone."""
    return new_prefix() + b"k"

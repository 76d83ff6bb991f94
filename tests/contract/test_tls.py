"""TLS on the client port of a real member: certificates, client authentication, and users identified by certificate."""

from __future__ import annotations

import http.client
import socket
import ssl
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from raftkv.pb import rpc_pb2
from tests.contract.auth import BOTH, DENIED, USER_EMPTY, USER_NOT_FOUND, Admin, with_metadata
from tests.contract.support import GRPCIO, Client, Code, rejected
from tests.support.certificates import Authority, Pair
from tests.support.etcd_tools import ToolMissingError, etcdctl
from tests.support.patience import PATIENCE_S
from tests.support.processes import Program, Server, ServerNotServingError, free_port
from tests.support.secure import SecureServer, credentials, ctl_flags
from tests.support.waiting import wait_until

NewServer = Callable[..., SecureServer]


@pytest.fixture(params=["native", GRPCIO])
def kind(request: pytest.FixtureRequest, subject_program: Program) -> list[str]:
    """Flags for each of the RPC servers in turn."""
    if subject_program.kind == "etcd":
        if request.param != "native":
            pytest.skip("the real etcd has one RPC server")
        return []
    return [f"--rpc-server={request.param}"]


@pytest.fixture
def new_server(subject_program: Program, tmp_path_factory: pytest.TempPathFactory) -> Iterator[NewServer]:
    """`new_server("--flag=x")`: a TLS server for this test alone, not yet started."""
    with ExitStack() as stack:

        def make(*flags: str, admin: str = "admin") -> SecureServer:
            server = SecureServer(subject_program, tmp_path_factory.mktemp("tls"), flags, admin)
            stack.callback(server.stop)
            return server

        yield make


class Callers:
    """Clients of one server, each with a certificate of its own."""

    def __init__(self, server: SecureServer) -> None:
        self._server = server
        self._stack = ExitStack()

    def __enter__(self) -> Callers:
        return self

    def __exit__(self, *_exception: object) -> None:
        self._stack.close()

    def known_as(self, name: str) -> Client:
        return self.with_pair(self._server.authority.client(name))

    def with_pair(self, pair: Pair | None, authority: Authority | None = None) -> Client:
        """`authority`: the one that the client trusts; None: the server's."""
        options = [("grpc.use_local_subchannel_pool", 1)]
        secured = credentials(authority or self._server.authority, pair)
        channel = grpc.secure_channel(self._server.endpoint, secured, options)
        return Client(self._stack.enter_context(channel))


def is_rejected(client: Client) -> bool:
    with pytest.raises(grpc.RpcError) as caught:
        client.range(b"any")
    error: Any = caught.value
    return error.code() in (Code.UNAVAILABLE, Code.UNAUTHENTICATED)


# --- client certificates ----------------------------------------------------------------------------------------------


def test_tls_03_only_clients_with_a_certificate_of_the_ca(
    kind: list[str], new_server: NewServer, tmp_path: Path
) -> None:
    server = new_server(*kind).start()
    foreign = Authority(tmp_path).client("admin")
    with Callers(server) as callers:
        callers.known_as("anybody").put(b"k", b"v")
        for pair in (None, foreign):
            assert is_rejected(callers.with_pair(pair))
        assert callers.known_as("other").only(b"k").value == b"v"


def test_tls_04_revoked_certificates_are_rejected(kind: list[str], new_server: NewServer) -> None:
    server = new_server(*kind)
    lost, kept = server.authority.client("lost"), server.authority.client("kept")
    crl = server.authority.revoke(lost.serial)
    server.start_with(f"--client-crl-file={crl}")
    with Callers(server) as callers:
        callers.with_pair(kept).put(b"k")
        assert is_rejected(callers.with_pair(lost))
        server.authority.revoke(kept.serial)
        assert is_rejected(callers.with_pair(kept))
        callers.with_pair(lost).put(b"k")


def test_tls_05_allowed_host_names(kind: list[str], new_server: NewServer) -> None:
    server = new_server(*kind, "--client-cert-allowed-hostname=good.example")
    server.become(server.authority.issue("admin", "admin", names=["good.example"]))
    server.start()
    with Callers(server) as callers:
        callers.with_pair(server.admin).put(b"k")
        assert is_rejected(callers.with_pair(server.authority.issue("bad", "good.example", names=["bad.example"])))


@pytest.mark.parametrize("version", ["3.5.1", "3.4"])
@pytest.mark.slow
def test_etcdctl(new_server: NewServer, tmp_path: Path, version: str) -> None:
    server = new_server().start()
    try:
        tool = etcdctl(version, tmp_path)
    except ToolMissingError as error:
        pytest.skip(str(error))

    def ctl(*words: str) -> subprocess.CompletedProcess[str]:
        command = [str(tool.path), f"--endpoints=https://{server.endpoint}", "--command-timeout=5s", *words]
        environment = {"ETCDCTL_API": "3"}
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False, env=environment)

    with_pair, without = ctl_flags(server.authority, server.admin), ctl_flags(server.authority)
    with_pair += [f"--dial-timeout={PATIENCE_S}s", f"--command-timeout={PATIENCE_S}s"]
    assert ctl(*with_pair, "put", "a", "1").stdout == "OK\n"
    assert ctl(*with_pair, "get", "a").stdout == "a\n1\n"
    health = ctl(*with_pair, "endpoint", "health")
    assert "is healthy" in health.stdout + health.stderr  # the stream depends on the version
    assert ctl(*without, "get", "a").returncode != 0
    assert ctl("--insecure-skip-tls-verify", *with_pair[1:], "get", "a").stdout == "a\n1\n"


# --- users known by their certificates (AU-60 to AU-63) ---------------------------------------------------------------


def test_au_60_the_common_name_is_the_user(kind: list[str], new_server: NewServer) -> None:
    """A token takes precedence over the certificate (AU-61); an unknown name has no permissions (AU-63)."""
    server = new_server(*kind, "--bcrypt-cost=4", admin="root").start()
    with Callers(server) as callers:
        root = callers.known_as("root")
        admin = Admin(root)
        admin.add_user("root", "secret")
        admin.grant_role("root", "root")
        admin.add_user("alice", "pass")
        admin.add_role("alices")
        admin.permit("alices", BOTH, b"a", b"b")
        admin.grant_role("alice", "alices")
        admin.enable()
        alice, foreign = callers.known_as("alice"), callers.known_as("mallory")
        root.put(b"elsewhere", b"1")
        alice.put(b"a1", b"1")
        with rejected(DENIED):
            alice.put(b"elsewhere", b"2")
        with rejected(DENIED):
            foreign.put(b"a1", b"2")
        with rejected(USER_NOT_FOUND), Callers(server) as others:
            Admin(others.known_as("mallory")).add_role("theirs")

        token = Admin(alice).token("root", "secret")
        with_metadata(alice, ("token", token)).put(b"elsewhere", b"3")
        token = Admin(root).token("alice", "pass")
        with rejected(DENIED):
            with_metadata(root, ("token", token)).put(b"elsewhere", b"4")

        # What comes through the JSON gateway has the gateway's certificate, if any (AU-62, G-25).
        with rejected(USER_EMPTY):
            with_metadata(root, ("grpcgateway-accept", "application/json")).put(b"elsewhere", b"5")
        assert root.only(b"elsewhere").value == b"3"


@pytest.mark.slow
@pytest.mark.parametrize("name", ["probe", ""])
def test_au_63_a_certificate_without_a_user_may_do_what_needs_no_permission(
    kind: list[str], new_server: NewServer, name: str
) -> None:
    """Health probes often use the member's own certificate."""
    server = new_server(*kind, "--bcrypt-cost=4", admin="root").start()
    with Callers(server) as callers:
        root, probe = callers.known_as("root"), callers.known_as(name)
        admin = Admin(root)
        admin.add_user("root", "secret")
        admin.grant_role("root", "root")
        admin.enable()
        calls = probe.calls
        assert calls.Maintenance.Status(rpc_pb2.StatusRequest()).leader
        assert calls.Cluster.MemberList(rpc_pb2.MemberListRequest(linearizable=True)).members
        assert not calls.Maintenance.Alarm(rpc_pb2.AlarmRequest()).alarms
        lease = calls.Lease.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=600)).ID
        of_lease: list[Callable[[], object]] = [
            lambda: calls.Lease.LeaseTimeToLive(rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True)),
            lambda: calls.Lease.LeaseLeases(rpc_pb2.LeaseLeasesRequest()),
            lambda: next(calls.Lease.LeaseKeepAlive(iter([rpc_pb2.LeaseKeepAliveRequest(ID=lease)]))),
        ]
        for call in of_lease:
            call()
        root.put(b"k", lease=lease)
        for call in (*of_lease, lambda: calls.Lease.LeaseRevoke(rpc_pb2.LeaseRevokeRequest(ID=lease))):
            with rejected(DENIED):
                call()
        with rejected(USER_NOT_FOUND if name else USER_EMPTY):
            Admin(probe).add_role("theirs")
        with pytest.raises(grpc.RpcError, match="user name"):
            calls.Maintenance.Alarm(rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, alarm=rpc_pb2.NOSPACE))


def test_au_60_not_without_client_cert_auth(new_server: NewServer) -> None:
    """--trusted-ca-file asks for certificates too, but their names are not used."""
    server = new_server("--bcrypt-cost=4", "--client-cert-auth=false", admin="root").start()
    with Callers(server) as callers:
        root = callers.known_as("root")
        admin = Admin(root)
        admin.add_user("root", "secret")
        admin.grant_role("root", "root")
        admin.enable()
        with rejected(USER_EMPTY):
            root.put(b"k")


# --- files ------------------------------------------------------------------------------------------------------------


def served_serial(server: SecureServer, port: int | None = None) -> int:
    context = ssl.create_default_context(cafile=str(server.authority.ca))
    context.load_cert_chain(server.admin.cert, server.admin.key)
    context.set_alpn_protocols(["h2"])
    with (
        socket.create_connection(("127.0.0.1", port or server.client_port), PATIENCE_S) as plain,
        context.wrap_socket(plain, server_hostname="127.0.0.1") as sock,
    ):
        certificate: dict[str, Any] = sock.getpeercert() or {}
        return int(certificate["serialNumber"], 16)


def test_tls_02_a_renewed_certificate_needs_no_restart(kind: list[str], new_server: NewServer) -> None:
    server = new_server(*kind).start()
    with Callers(server) as callers:
        client = callers.known_as("anybody")
        client.put(b"k")
        assert served_serial(server) == server.pair.serial
        renewed = server.authority.server()
        assert renewed.serial != server.pair.serial
        assert served_serial(server) == renewed.serial
        client.put(b"k")


def startup_error(server: Server) -> str:
    """The output of a member that must fail to start, with exit code 1."""
    with pytest.raises(ServerNotServingError):
        server.start()
    assert server.wait_exit() == 1
    return server.log_text()


def test_tls_01_https_needs_a_certificate(subject_program: Program, tmp_path: Path) -> None:
    server = Server(subject_program, tmp_path)
    server.client_url = f"https://{server.endpoint}"
    text = startup_error(server)
    if subject_program.kind == "raftkv":
        assert f"{server.client_url} uses TLS, but no certificate is configured" in text
        assert "Set --cert-file and --key-file, or --auto-tls." in text


def test_tls_01_mismatched_key_fails_startup(new_server: NewServer, subject_program: Program) -> None:
    server = new_server()
    server.skips_search = False  # which would create the directory
    server.pair.key.write_bytes(server.admin.key.read_bytes())
    text = startup_error(server)
    if subject_program.kind == "raftkv":
        assert f"--key-file {server.pair.key} does not match --cert-file {server.pair.cert}" in text
        assert not server.data_dir.exists()


@pytest.mark.beyond_etcd("etcd ignores the files, and serves everyone")
def test_tls_01_files_without_https_stop_the_start_until_its_advice_is_taken(new_server: NewServer) -> None:
    server = new_server()
    secure, plain = server.client_url, f"http://{server.endpoint}"
    server.client_url = plain
    assert f"Set --listen-client-urls={secure}," in startup_error(server)
    server.client_url = secure
    with Callers(server.start()) as callers:
        assert is_rejected(callers.with_pair(None))


def test_tls_08_auto_tls_generates_a_certificate(subject_program: Program, tmp_path: Path) -> None:
    """Generated once and reused: P-521, for the listen hosts, with the configured validity."""
    server = Server(subject_program, tmp_path, ["--auto-tls", "--self-signed-cert-validity=3"])
    server.client_url = f"https://{server.endpoint}"
    made = server.data_dir / "fixtures" / "client"
    try:
        server.spawn()
        wait_until("the certificate is made", lambda: (made / "cert.pem").exists() and (made / "key.pem").exists())
        wait_until("it is shown", lambda: fetched_pem(server))
        pem = (made / "cert.pem").read_bytes()
        certificate = x509.load_pem_x509_certificate(pem)
        key = certificate.public_key()
        assert isinstance(key, ec.EllipticCurvePublicKey)
        assert key.curve.name == "secp521r1"
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert [str(each) for each in names.get_values_for_type(x509.IPAddress)] == ["127.0.0.1"]
        usages = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
        assert x509.oid.ExtendedKeyUsageOID.SERVER_AUTH in usages
        days = (certificate.not_valid_after_utc - certificate.not_valid_before_utc).days
        assert 3 * 365 <= days <= 3 * 366
        assert (made / "key.pem").stat().st_mode & 0o077 == 0
        assert fetched_pem(server) == certificate
        server.terminate()
        server.spawn()
        assert wait_until("it is shown again", lambda: fetched_pem(server)) == certificate
    finally:
        server.stop()


def fetched_pem(server: Server) -> x509.Certificate | None:
    """The certificate that the server presents; None while it is not listening."""
    try:
        return x509.load_pem_x509_certificate(ssl.get_server_certificate(("127.0.0.1", server.client_port)).encode())
    except OSError:
        return None


# --- ports ------------------------------------------------------------------------------------------------------------


def get(server: SecureServer, path: str, port: int | None = None) -> tuple[int, bytes]:
    """Over TLS and HTTP/1.1, without ALPN (H-03)."""
    context = ssl.create_default_context(cafile=str(server.authority.ca))
    context.load_cert_chain(server.admin.cert, server.admin.key)
    connection = http.client.HTTPSConnection(
        "127.0.0.1", port or server.client_port, timeout=PATIENCE_S, context=context
    )
    try:
        connection.request("GET", path, headers={"host": "other.example"})
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


@pytest.mark.beyond_etcd("3.5.1 resets plain gRPC of newer clients on such a port")
def test_h_05_http_and_https_on_one_port(new_server: NewServer) -> None:
    """H-03, H-09: the first byte decides. Only TLS needs a certificate, and only plaintext checks the Host header."""
    server = new_server("--host-whitelist=only.example")
    server.client_url = f"http://{server.endpoint},https://{server.endpoint}"
    server.start()
    with Callers(server) as callers, grpc.insecure_channel(server.endpoint) as plain:
        callers.known_as("anybody").put(b"k", b"v")
        assert Client(plain).only(b"k").value == b"v"
        assert is_rejected(callers.with_pair(None))
        status, body = get(server, "/health")
        assert (status, body[:16]) == (200, b'{"health":"true"')
        with closing(http.client.HTTPConnection(server.endpoint, timeout=PATIENCE_S)) as connection:
            connection.request("GET", "/health", headers={"host": "other.example"})
            assert connection.getresponse().status == 421
        urls = callers.known_as("anybody").members().members[0].clientURLs
        assert sorted(urls) == [f"http://{server.endpoint}", f"https://{server.endpoint}"]


def test_h_08_probes_over_tls(new_server: NewServer) -> None:
    port = free_port()
    server = new_server(f"--listen-metrics-urls=https://127.0.0.1:{port}").start()
    assert get(server, "/health", port)[0] == 200
    assert served_serial(server, port) == server.pair.serial


@pytest.mark.beyond_etcd("3.5.1 has no --tls-min-version")
def test_tls_07_minimum_version(new_server: NewServer) -> None:
    server = new_server("--tls-min-version=TLS1.3").start()
    context = ssl.create_default_context(cafile=str(server.authority.ca))
    context.load_cert_chain(server.admin.cert, server.admin.key)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with socket.create_connection(("127.0.0.1", server.client_port), PATIENCE_S) as plain, pytest.raises(ssl.SSLError):
        context.wrap_socket(plain, server_hostname="127.0.0.1")
    assert served_serial(server) == server.pair.serial

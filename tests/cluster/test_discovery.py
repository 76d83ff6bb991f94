"""Bootstrap by discovery: through another etcd, and through DNS SRV records (F-74)."""

from __future__ import annotations

import os
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import dns.flags
import dns.message
import dns.rdatatype
import dns.rrset
import pytest

from raftkv.pb import auth_pb2, rpc_pb2
from tests.support.cluster import Cluster, Member
from tests.support.grpc_calls import Calls, connect
from tests.support.member_client import MemberClient
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Program, ServerNotServingError, worker_number
from tests.support.secure import SecureServer
from tests.support.waiting import wait_until

pytestmark = pytest.mark.beyond_etcd("etcd 3.5.1 has no v3 discovery")

NewCluster = Callable[..., Cluster]
TOKEN = "a-token"
SIZE_KEY = f"/_etcd/registry/{TOKEN}/_config/size".encode()


@pytest.fixture(params=["raftkv", "etcd"])
def registry(request: pytest.FixtureRequest, tmp_path: Path, etcd_program: Program) -> Iterator[Member]:
    """The discovery service: raftkv, then etcd."""
    program = RAFTKV if request.param == "raftkv" else etcd_program
    member = Member(program, tmp_path / "registry", "registry")
    member.start()
    yield member
    member.end()


def _clear_initial_cluster(cluster: Cluster) -> None:
    for member in cluster.members:
        member.initial_cluster = ""


def _members(member: Member) -> set[tuple[str, str]]:
    return {(each.name, each.peerURLs[0]) for each in member.client.members().members}


def _check_one_cluster(cluster: Cluster) -> None:
    wanted = {(each.name, each.peer_url) for each in cluster.members}
    for member in cluster.members:
        wait_until("all have published their names", lambda member=member: _members(member) == wanted)
    revision = cluster.members[0].client.put(b"k", b"v").header.revision
    assert cluster.members[2].client.range(b"k").kvs[0].mod_revision == revision
    cluster.wait_same_hash()


def test_members_discover_each_other_through_another_etcd(new_cluster: NewCluster, registry: Member) -> None:
    """F-74, F-70, CL-05."""
    flags = (f"--discovery-endpoints={registry.endpoint}", f"--discovery-token={TOKEN}")
    cluster = new_cluster(4, *flags)
    _clear_initial_cluster(cluster)
    late = cluster.members.pop()

    cluster.members[0].spawn()
    assert cluster.members[0].wait_exit() == 1
    assert "discovery: size key not found" in cluster.members[0].log_text()
    registry.client.put(SIZE_KEY, b"3")
    cluster.start()
    _check_one_cluster(cluster)
    registered = registry.client.range(b"/_etcd/registry/a-token/members/", b"/_etcd/registry/a-token/members0").kvs
    assert {kv.key.decode().rpartition("/")[2] for kv in registered} == {f"{each.id:x}" for each in cluster.members}
    assert {kv.value.decode() for kv in registered} == {f"{each.name}={each.peer_url}" for each in cluster.members}

    late.spawn()
    with pytest.raises(ServerNotServingError):
        late.wait_serving()
    assert "discovery: cluster is full: 3 members have registered" in late.log_text()

    registry.end()
    cluster.kill9(*cluster.members)
    cluster.start()
    _check_one_cluster(cluster)


def test_discovery_over_tls_with_auth(new_cluster: NewCluster, tmp_path: Path) -> None:
    """F-74: the service requires a client certificate, a password, and permission for the token's keys."""
    registry = SecureServer(RAFTKV, tmp_path / "registry", ("--bcrypt-cost=4",), admin="root")
    registry.start()
    try:
        client = MemberClient(registry.endpoint)
        client.put(SIZE_KEY, b"3")
        keys = f"/_etcd/registry/{TOKEN}/".encode()
        _allow(registry.endpoint, "finder", "secret", keys, keys[:-1] + b"0")
        pair = registry.authority.client("member")
        flags = [
            f"--discovery-endpoints={registry.client_url}",
            f"--discovery-token={TOKEN}",
            f"--discovery-cacert={registry.authority.ca}",
            f"--discovery-cert={pair.cert}",
            f"--discovery-key={pair.key}",
        ]
        cluster = new_cluster(3, *flags)
        _clear_initial_cluster(cluster)
        outsider = cluster.members[0]
        for flag, text in (
            ("--discovery-user=finder:wrong", "rejected the request: etcdserver: authentication failed"),
            ("--discovery-cacert=", "TLS: self-signed certificate in certificate chain"),
        ):
            outsider.once = (flag,)
            outsider.spawn()
            outsider.wait_logged(text)
            outsider.end()
        for member in cluster.members:
            member.once = ("--discovery-user=finder:secret",)
        cluster.start()
        _check_one_cluster(cluster)
    finally:
        registry.stop()


def _allow(endpoint: str, user: str, password: str, key: bytes, range_end: bytes) -> None:
    """Enable auth, with root and a user who may access only these keys."""
    with connect(endpoint) as channel:
        auth = Calls(channel).Auth
        auth.UserAdd(rpc_pb2.AuthUserAddRequest(name="root", password="x"), timeout=PATIENCE_S)
        auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"), timeout=PATIENCE_S)
        auth.UserAdd(rpc_pb2.AuthUserAddRequest(name=user, password=password), timeout=PATIENCE_S)
        auth.RoleAdd(rpc_pb2.AuthRoleAddRequest(name=user), timeout=PATIENCE_S)
        permission = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=key, range_end=range_end)
        auth.RoleGrantPermission(rpc_pb2.AuthRoleGrantPermissionRequest(name=user, perm=permission), timeout=PATIENCE_S)
        auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user=user, role=user), timeout=PATIENCE_S)
        auth.AuthEnable(rpc_pb2.AuthEnableRequest(), timeout=PATIENCE_S)


@pytest.mark.parametrize("registry", ["raftkv"], indirect=True)
def test_member_waiting_for_discovery_can_be_stopped(new_cluster: NewCluster, registry: Member) -> None:
    registry.client.put(SIZE_KEY, b"3")
    cluster = new_cluster(1, f"--discovery-endpoints={registry.endpoint}", f"--discovery-token={TOKEN}")
    _clear_initial_cluster(cluster)
    (member,) = cluster.members
    member.spawn()
    member.wait_logged("waiting for the other members to register")
    member.terminate()
    assert member.wait_exit() == 0
    assert not list(member.data_dir.glob("member/wal/*"))


# --- DNS --------------------------------------------------------------------------------------------------------------

ADDRESS = f"127.66.{worker_number()}.53"
DOMAIN = "discovery.test"


class NameServer:
    """Serves SRV and A records on port 53 of its own loopback address."""

    def __init__(self) -> None:
        self.records: dict[tuple[str, str], list[str]] = {}
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind((ADDRESS, 53))
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        while True:
            packet, client_address = self._socket.recvfrom(4096)
            if not packet:
                return
            query = dns.message.from_wire(packet)
            (question,) = query.question
            response = dns.message.make_response(query)
            response.flags |= dns.flags.AA | dns.flags.RA
            kind, name = dns.rdatatype.to_text(question.rdtype), question.name.to_text(omit_final_dot=True).lower()
            texts = self.records.get((kind, name))
            if texts:
                response.answer.append(dns.rrset.from_text_list(question.name, 60, "IN", kind, texts))
            elif not any(each == name for _, each in self.records):
                response.set_rcode(dns.rcode.NXDOMAIN)
            self._socket.sendto(response.to_wire(), client_address)

    def close(self) -> None:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as last:
            last.sendto(b"", (ADDRESS, 53))
        self._thread.join()
        self._socket.close()


@pytest.fixture
def name_server() -> Iterator[NameServer]:
    if os.geteuid() != 0:
        pytest.skip("a name server listens on port 53, which needs root")
    try:
        server = NameServer()
    except OSError as problem:
        pytest.skip(f"no name server can listen on {ADDRESS}:53: {problem}")
    yield server
    server.close()


@pytest.fixture
def raftkv_with_test_dns(name_server: NameServer, tmp_path: Path) -> Program:
    """raftkv in a mount namespace whose resolver uses that name server."""
    resolv = tmp_path / "resolv.conf"
    resolv.write_text(f"nameserver {ADDRESS}\n")
    enter = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'
    prefix = ("unshare", "--mount", "--propagation", "private", "sh", "-c", enter, str(resolv))
    seen = subprocess.run([*prefix, "cat", "/etc/resolv.conf"], capture_output=True, text=True, check=False)
    if seen.stdout != resolv.read_text():
        pytest.skip(f"cannot replace /etc/resolv.conf in a mount namespace: {seen.stderr.strip()}")
    return Program("raftkv", (*prefix, *RAFTKV.command))


def test_members_discover_each_other_through_srv_records(
    new_cluster: NewCluster, name_server: NameServer, raftkv_with_test_dns: Program
) -> None:
    """CL-04, CL-05, F-70."""
    service, flags = "etcd-server-x", (f"--discovery-srv={DOMAIN}", "--discovery-srv-name=x")
    cluster = new_cluster(3, *flags, program=raftkv_with_test_dns)
    _clear_initial_cluster(cluster)
    cluster.members[0].spawn()
    assert cluster.members[0].wait_exit() == 1
    assert f"no SRV records found for {DOMAIN}" in cluster.members[0].log_text()

    for number, member in enumerate(cluster.members):
        host = f"n{number}.{DOMAIN}"
        name_server.records["A", host] = ["127.0.0.1"]
        name_server.records.setdefault(("SRV", f"_{service}._tcp.{DOMAIN}"), []).append(
            f"0 0 {member.peer_port} {host}."
        )
    cluster.start()
    for number, member in enumerate(cluster.members):
        member.peer_url = f"http://n{number}.{DOMAIN}:{member.peer_port}"
    _check_one_cluster(cluster)
    name_server.records.clear()  # only the addresses are looked up again
    for number in range(3):
        name_server.records["A", f"n{number}.{DOMAIN}"] = ["127.0.0.1"]
    cluster.kill9(*cluster.members)
    for member in cluster.members:
        member.peer_url = f"http://127.0.0.1:{member.peer_port}"
    cluster.start()
    for number, member in enumerate(cluster.members):
        member.peer_url = f"http://n{number}.{DOMAIN}:{member.peer_port}"
    _check_one_cluster(cluster)

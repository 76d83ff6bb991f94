"""Clusters with peer and client TLS: certificates rotate under load, and untrusted members are kept out."""

import ssl
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path

import grpc
import pytest
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from raftkv.system.certificates import self_signed
from raftkv.system.launcher.ports import HOST
from tests.cluster.cluster_load import ClusterLoad, check_all_members_have
from tests.cluster.load import check_nothing_lost
from tests.contract.support import Client
from tests.support.certificates import Authority, Pair, write
from tests.support.cli import run_cli
from tests.support.cluster import Cluster, Member, like_etcd
from tests.support.elections import STABLE_LEADER
from tests.support.processes import RAFTKV, Program, clean_environment
from tests.support.secure import SecureCluster, SecureMember, reach
from tests.support.waiting import stays_true, wait_until

pytestmark = pytest.mark.slow

NewSecureCluster = Callable[..., SecureCluster]


@pytest.fixture
def secure_cluster(subject_program: Program, tmp_path_factory: pytest.TempPathFactory) -> Iterator[NewSecureCluster]:
    """`secure_cluster("--flag=x")` creates three members without starting them."""
    with ExitStack() as stack:

        def make(*flags: str) -> SecureCluster:
            cluster = SecureCluster(subject_program, tmp_path_factory.mktemp("cluster"), 3, (STABLE_LEADER, *flags))
            stack.callback(cluster.discard)
            return cluster

        yield make


def secure(member: Member) -> SecureMember:
    assert isinstance(member, SecureMember)
    return member


def _renew(pair: Pair, authority: Authority, name: str, common_name: str) -> None:
    """Overwrite the pair's files with a new certificate from `authority`."""
    other = authority.issue(name, common_name)
    write(pair.key, other.key.read_bytes())
    write(pair.cert, other.cert.read_bytes())


def _shown(port: int) -> str:
    return ssl.get_server_certificate(("127.0.0.1", port))


def _leaders_seen(members: list[Member]) -> set[int]:
    return {member.client.status().leader for member in members}


def test_tls_02_certificate_rotation_under_load_loses_nothing(secure_cluster: NewSecureCluster) -> None:
    """Rotate to a new CA in the usual three steps, without restarts. Members and clients reconnect with their new
    certificates."""
    cluster = secure_cluster("--election-timeout=1000")
    successor = Authority(cluster.directory / "next")
    for member in cluster.members:
        reach(member.endpoint, cluster.authority, cluster.admin, successor)
    cluster.start()
    assert all(each.clientURLs[0].startswith("https://") for each in cluster.wait_same_members())
    old_ca, new_ca = cluster.authority.ca.read_bytes(), successor.ca.read_bytes()
    with ClusterLoad(cluster.members, "rotation") as load:
        load.wait_more(100)
        write(cluster.authority.ca, old_ca + new_ca)
        load.wait_more(100)
        for member in map(secure, cluster.members):
            _renew(member.peer_pair, successor, f"{member.name}-peer", member.name)
            _renew(member.client_pair, successor, f"{member.name}-client", "server")
        _renew(cluster.admin, successor, "admin", "admin")
        load.wait_more(100)
        write(cluster.authority.ca, new_ca)
        if cluster.program.kind == "raftkv":
            wait_until("connections end", lambda: any("no longer accepted" in m.log_text() for m in cluster.members))
        load.wait_more(100)
        write(cluster.authority.ca, new_ca + old_ca)
        for member in map(secure, cluster.members):
            assert _shown(member.peer_port) == member.peer_pair.cert.read_text()
            assert _shown(member.client_port) == member.client_pair.cert.read_text()
        leader = cluster.leader()
        leader.kill9()
        load.wait_more(100)
        cluster.restart(leader)
        load.wait_more(100)
    check_all_members_have(cluster, load.history)


@pytest.mark.beyond_etcd("etcd reads its CA file only once")
def test_a_ca_with_a_new_key_waits_for_the_members_certificates(secure_cluster: NewSecureCluster) -> None:
    """As cert-manager does it: the CA file changes first, and the members follow one by one."""
    cluster = secure_cluster("--election-timeout=1000")
    successor = Authority(cluster.directory / "next")
    old_ca = cluster.start().authority.ca.read_bytes()
    write(cluster.authority.ca, successor.ca.read_bytes())
    for member in cluster.members:
        member.wait_logged("does not accept the member's own certificate")
    first, *rest = map(secure, cluster.members)
    first.kill9()
    _renew(first.peer_pair, successor, "first", first.name)
    wait_until("the two others take a write", lambda: rest[0].client.put(b"k"))
    assert [member.log_text().count("failed to reload TLS files") for member in rest] == [1, 1]

    for member in rest:
        _renew(member.peer_pair, successor, "next", member.name)
    first.spawn()
    wait_until("connections of the old CA end", lambda: any("no longer accepted" in m.log_text() for m in rest))
    _renew(cluster.admin, successor, "admin", "admin")
    trusted = cluster.directory / "both.pem"
    write(trusted, old_ca + successor.ca.read_bytes())
    flags = f"--cacert={trusted}", f"--cert={cluster.admin.cert}", f"--key={cluster.admin.key}"
    for member in cluster.members:
        put = ("put", "k", "v", f"--endpoints={member.client_url}", *flags)
        wait_until(f"{member.name} takes a write", lambda: run_cli(put).returncode == 0)  # noqa: B023


def test_member_of_another_ca_is_kept_out_until_its_certificate_is_replaced(secure_cluster: NewSecureCluster) -> None:
    """TLS-03 between members: the other two form a quorum and keep serving."""
    cluster = secure_cluster()
    outsider = secure(cluster.members[2])
    right = outsider.peer_pair.cert.read_bytes(), outsider.peer_pair.key.read_bytes()
    _renew(outsider.peer_pair, Authority(cluster.directory / "wrong"), "wrong", outsider.name)
    trusted = cluster.members[:2]
    like_etcd(*trusted)
    for member in cluster.members:
        member.spawn()
    for member in trusted:
        member.wait_serving()
    trusted[0].client.put(b"k", b"v")
    leaders = wait_until("the two agree", lambda: len(seen := _leaders_seen(trusted)) == 1 and 0 not in seen and seen)
    assert leaders <= {each.id for each in trusted}
    # It cannot serve before it has published itself through a leader, which it cannot reach.
    stays_true("the stranger does not serve", lambda: not _serves(outsider), 2.0)
    write(outsider.peer_pair.key, right[1])
    write(outsider.peer_pair.cert, right[0])
    outsider.wait_serving()
    assert outsider.client.value(b"k") == b"v"
    cluster.wait_same_hash()


def _is_rejected(client: Client) -> bool:
    try:
        client.put(b"k")
    except grpc.RpcError:
        return True
    return False


def test_a_removed_ca_of_clients_is_rejected_while_peers_keep_that_of_the_members(tmp_path: Path) -> None:
    """Both ports have one CA file, and it loses both CAs before the members have their new certificates."""
    cluster = SecureCluster(RAFTKV, tmp_path, 2, [STABLE_LEADER])
    members_ca, old, new = cluster.authority, Authority(tmp_path, "old"), Authority(tmp_path, "new")
    roots = members_ca.ca.read_bytes()
    write(members_ca.ca, roots + old.ca.read_bytes())
    first, second = cluster.members

    def client(authority: Authority) -> Client:
        pair = authority.client("app")
        secured = grpc.ssl_channel_credentials(roots, pair.key.read_bytes(), pair.cert.read_bytes())
        options = [("grpc.use_local_subchannel_pool", 1)]
        return Client(stack.enter_context(grpc.secure_channel(first.endpoint, secured, options)))

    with ExitStack() as stack:
        stack.callback(cluster.discard)
        cluster.start()
        connected = client(old)
        connected.put(b"k")
        write(members_ca.ca, new.ca.read_bytes())
        for rejected in (client(old), client(members_ca)):
            assert _is_rejected(rejected)
        first.wait_logged("closing connection whose certificate is no longer accepted")
        # The line precedes the GOAWAY, and a call that crosses that is still served.
        wait_until("the connection has ended", lambda: _is_rejected(connected))
        second.wait_logged("does not accept the member's own certificate")
        client(new).put(b"k")  # needs both members
        assert "lost connection to peer" not in first.log_text() + second.log_text()


def _serves(member: Member) -> bool:
    return "ready to serve client requests" in member.log_text()


def test_tls_05_peers_are_authorized_by_common_name(secure_cluster: NewSecureCluster) -> None:
    cluster = secure_cluster("--peer-cert-allowed-cn=m0,m1")
    like_etcd(*cluster.members[:2])
    for member in cluster.members:
        member.spawn()
    for member in cluster.members[:2]:
        member.wait_serving()
    cluster.members[0].client.put(b"k")
    stays_true("m2 is kept out", lambda: not _serves(cluster.members[2]), 2.0)


def test_tls_08_peer_auto_tls(subject_program: Program, tmp_path_factory: pytest.TempPathFactory) -> None:

    cluster = Cluster(subject_program, tmp_path_factory.mktemp("cluster"), 3, [STABLE_LEADER, "--peer-auto-tls"])
    try:
        for member in cluster.members:
            member.peer_url = member.peer_url.replace("http://", "https://")
        cluster.use_initial_cluster(cluster.members)
        cluster.start()
        cluster.members[1].client.put(b"k", b"v")
        assert cluster.members[2].client.value(b"k") == b"v"
        made = [member.data_dir / "fixtures" / "peer" for member in cluster.members]
        assert all((each / "cert.pem").exists() and (each / "key.pem").exists() for each in made)
        assert len({(each / "cert.pem").read_bytes() for each in made}) == 3
    finally:
        cluster.discard()


def test_a_running_member_renews_its_own_certificates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """One is about to expire, and the other is not valid yet."""
    script = tmp_path / "hurried.py"
    script.write_text(
        "import sys, raftkv.__main__, raftkv.server.security.tls as tls\n"
        "tls.RENEWAL_CHECK_S = 0.1\n"
        "sys.exit(raftkv.__main__.main())\n"
    )
    flags = [STABLE_LEADER, "--peer-auto-tls", "--auto-tls", f"--listen-metrics-urls=https://{HOST}:0"]
    cluster = Cluster(Program("raftkv", (sys.executable, str(script), "serve")), tmp_path, 2, flags)
    try:
        for member in cluster.members:
            member.peer_url = member.peer_url.replace("http://", "https://")
        cluster.use_initial_cluster(cluster.members)
        first, second = cluster.start().members
        untouched = {path: path.read_bytes() for path in second.data_dir.glob("fixtures/*/*.pem")}
        for side, years, backdate in (("client", 3 / 365, timedelta(hours=1)), ("peer", 2, timedelta(days=-365))):
            monkeypatch.setattr("raftkv.system.certificates.CLOCK_SKEW", backdate)
            cert, key = (first.data_dir / "fixtures" / side / name for name in ("cert.pem", "key.pem"))
            old = self_signed([HOST], years, load_pem_private_key(key.read_bytes(), None))
            write(cert, old.cert_pem)
            wait_until(f"the {side} certificate is renewed", lambda: cert.read_bytes() != old.cert_pem)  # noqa: B023
        wait_until("it is healthy", lambda: run_cli(("status", f"--endpoints={first.endpoint}")).returncode == 0)
        first.client.put(b"k")
        assert "failed to reload" not in first.log_text()
        assert len(untouched) == 4
        assert {path: path.read_bytes() for path in untouched} == untouched
    finally:
        cluster.discard()


def _raftkv(*words: object) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "raftkv", *map(str, words)],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
        env=clean_environment(),
    )
    assert done.returncode == 0, done.stderr


@pytest.mark.beyond_etcd("the flag and the commands are raftkv's own")
def test_snapshots_are_transferred_over_tls(secure_cluster: NewSecureCluster, tmp_path: Path) -> None:
    """To a lagging follower, to `raftkv rebuild`, and to `raftkv snapshot save`."""
    cluster = secure_cluster("--snapshot-count=100", "--snapshot-catchup-entries=50").start()
    away = secure(cluster.followers()[0])
    away.kill9()
    leader = secure(cluster.leader())
    with ClusterLoad(cluster.serving(), "missed") as load:
        load.wait_more(600)
    cluster.restart(away)
    away.wait_logged("installed snapshot from leader")
    check_all_members_have(cluster, load.history, watches=False)

    away.terminate()
    own = f"--cert={away.peer_pair.cert}", f"--key={away.peer_pair.key}", f"--cacert={cluster.authority.ca}"
    _raftkv("rebuild", f"--data-dir={away.data_dir}", f"--from={leader.peer_url}", *own)
    cluster.restart(away)
    check_nothing_lost(away.endpoint, load.history)

    as_client = f"--cert={cluster.admin.cert}", f"--key={cluster.admin.key}", f"--cacert={cluster.authority.ca}"
    _raftkv("snapshot", "save", tmp_path / "backup.db", f"--endpoints={leader.endpoint}", *as_client)
    assert (tmp_path / "backup.db").stat().st_size > 100_000

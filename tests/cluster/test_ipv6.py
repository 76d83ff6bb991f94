"""Members that listen on a wildcard address serve both address families, and clusters work without IPv4."""

import json
import socket
import subprocess
from contextlib import ExitStack

import pytest

from tests.support.certificates import Authority
from tests.support.etcd_names import EtcdNames
from tests.support.processes import Program, Server
from tests.support.secure import client_flags, ctl_flags, peer_flags
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this kernel has no IPv6")]

WITHOUT_IPV4 = "ip address del 127.0.0.1/8 dev lo"
LOCALHOST_IN_BOTH = "printf '127.0.0.1 localhost\\n::1 localhost\\n' >hosts; mount --bind hosts /etc/hosts"
V6_ONLY_BY_DEFAULT = "echo 1 >/proc/sys/net/ipv6/bindv6only"


class Machine:
    """A network namespace that members run in."""

    def __init__(self, names, stack, *setup):
        self.names, self._stack = names, stack
        script = "; ".join(("ip link set lo up", *setup, "echo ready", "exec cat"))
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        command = ("sh", "-c", 'exec unshare --map-root-user --net --mount sh -ec "$0"', script)
        holder = stack.enter_context(subprocess.Popen(command, cwd=names.directory, text=True, **pipes))
        stack.callback(holder.kill)
        line = holder.stdout.readline().strip()
        if line != "ready":
            pytest.skip(f"cannot set up a network namespace: {line}")
        self._enter = ("nsenter", f"--target={holder.pid}", "--user", "--net", "--mount", "--preserve-credentials")

    def start(self, name, *flags):
        """The flags replace those of a Server."""
        server = Server(Program("raftkv", (*self._enter, *self.names.etcd.command)), self.names.directory / name)
        server.command = lambda: [*server.program.command, f"--name={name}", f"--data-dir={server.data_dir}", *flags]
        server.spawn()
        self._stack.callback(server.stop)
        return server

    def try_once(self, *words):
        command = (*self._enter, *map(str, words))
        return subprocess.run(command, env=self.names.environment(), capture_output=True, text=True, check=False)

    def run(self, *words):
        """Retry the command until it succeeds. Returns its stdout."""

        def attempt():
            done = self.try_once(*words)
            print(done.stdout, done.stderr)
            return None if done.returncode else done.stdout

        return wait_until(f"{words} succeeds", attempt, 90)


@pytest.fixture
def new_machine(tmp_path):
    with ExitStack() as stack:
        yield lambda *setup: Machine(EtcdNames(tmp_path), stack, *setup)


def start_three(machine, host, listen, scheme="http", flags=()):
    cluster = ",".join(f"m{n}={scheme}://{host}:{n}2380" for n in (1, 2, 3))
    members = [
        machine.start(
            f"m{n}",
            f"--listen-client-urls={scheme}://{listen}:{n}2379",
            f"--advertise-client-urls={scheme}://{host}:{n}2379",
            f"--listen-peer-urls={scheme}://{listen}:{n}2380",
            f"--initial-advertise-peer-urls={scheme}://{host}:{n}2380",
            f"--initial-cluster={cluster}",
            *flags,
        )
        for n in (1, 2, 3)
    ]
    # Two members serve without the third, and `--cluster` leaves out a member that has not published its client URLs.
    wait_until("all members serve", lambda: all("ready to serve client" in each.log_text() for each in members), 90)


def mutual_tls(directory, address):
    """Flags for members and for clients. The certificate has only this address, and peers must connect from it."""
    authority = Authority(directory / "ca")
    pair = authority.server(names=(address,))
    return [*client_flags(authority, pair), *peer_flags(authority, pair)], ctl_flags(authority, pair)


@pytest.mark.parametrize(("scheme", "listen"), [("http", "0.0.0.0"), ("https", "[fd00::1]")])
def test_cluster_works_without_ipv4(new_machine, tmp_path, scheme, listen):
    machine = new_machine(WITHOUT_IPV4, "ip address add fd00::1/64 dev lo nodad")
    flags, tls = mutual_tls(tmp_path, "fd00::1") if scheme == "https" else ((), ())
    start_three(machine, "[fd00::1]", listen, scheme, flags)

    def raftkv(n, *words):
        return machine.run("raftkv", f"--endpoints=[fd00::1]:{n}2379", *tls, *words)

    assert raftkv(1, "put", "k", "v") == "OK\n"
    assert raftkv(2, "get", "k") == "k\nv\n"
    assert raftkv(3, "endpoint", "health", "--cluster").count("is healthy") == 3
    status = machine.try_once("raftkv", "--endpoints=[fd00::1]:12379", *tls, "status")
    assert "3 of 3 members are up" in status.stdout  # its exit code warns of the short-lived certificates
    assert "Snapshot saved" in raftkv(2, "snapshot", "save", tmp_path / "s.db")


def test_localhost_is_ipv6_without_ipv4(new_machine):
    machine = new_machine(WITHOUT_IPV4, LOCALHOST_IN_BOTH)
    machine.start("default")
    assert machine.run("etcdctl", "--endpoints=localhost:2379", "put", "k", "v") == "OK\n"


def test_certificates_of_ipv4_peers_match_on_a_dual_stack_socket(new_machine, tmp_path):
    machine = new_machine()
    flags, tls = mutual_tls(tmp_path, "127.0.0.1")
    start_three(machine, "127.0.0.1", "0.0.0.0", "https", flags)
    health = machine.run("etcdctl", "--endpoints=127.0.0.1:12379", *tls, "endpoint", "health", "--cluster")
    assert health.count("is healthy") == 3


@pytest.mark.parametrize(
    ("listen", "flag"),
    [
        ("[::]", "--rpc-server=native"),
        ("0.0.0.0", "--rpc-server=native"),
        ("0.0.0.0", "--rpc-server=grpcio"),
        ("[::]", "--rpc-server=grpcio"),
    ],
)
def test_wildcard_serves_both_families_and_logs_unmapped_addresses(new_machine, tmp_path, listen, flag):
    machine = new_machine(V6_ONLY_BY_DEFAULT)
    audit = tmp_path / "audit.log"
    urls = (f"--listen-client-urls=http://{listen}:2379", "--advertise-client-urls=http://localhost:2379")
    machine.start("default", *urls, flag, f"--audit-log={audit}")
    for host in ("127.0.0.1", "[::1]"):
        machine.run("etcdctl", f"--endpoints={host}:2379", "put", "k", "v")

    def clients():
        return {json.loads(line)["address"].rpartition(":")[0] for line in audit.read_text().split("\n")[:-1]}

    wait_until("the audit log has both clients", lambda: len(clients()) == 2)
    assert clients() == {"127.0.0.1", "[::1]"}

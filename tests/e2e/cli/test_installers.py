"""The commands that common installers run, as listed in docs/guide/drop-in.md."""

import json
import os
import re
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from bench.harness.ports import free_port
from tests.support.certificates import Authority
from tests.support.etcd_names import EtcdNames
from tests.support.patience import PATIENCE_S
from tests.support.secure import client_flags, ctl_flags, peer_flags
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


class Host(EtcdNames):
    def __init__(self, directory, stack):
        super().__init__(directory)
        self._stack = stack

    def start(self, log_name, *flags, **variables):
        with (self.directory / log_name).open("w") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            process = subprocess.Popen(
                ("etcd", *flags), cwd=self.directory, env=self.environment(**variables), process_group=0, **streams
            )
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def wait_for(self, log_name, text):
        log = self.directory / log_name
        try:
            wait_until(f"{log_name} says {text!r}", lambda: text in log.read_text(), 90)
        finally:
            print(log.read_text())
        return log.read_text()


@pytest.fixture
def host(tmp_path):
    with ExitStack() as stack:
        yield Host(tmp_path, stack)


READY = "ready to serve client requests"


def new_url(scheme):
    return f"{scheme}://127.0.0.1:{free_port()}"


def stop(process):
    process.terminate()
    assert process.wait(PATIENCE_S) == 0


def as_variables(flags, prefix):
    pairs = (flag.removeprefix("--").partition("=") for flag in flags)
    return {prefix + name.upper().replace("-", "_"): value or "true" for name, _, value in pairs}


@pytest.mark.parametrize(
    "flags_of_release",
    [
        ("--experimental-initial-corrupt-check=true", "--experimental-watch-progress-notify-interval=5s"),
        ("--feature-gates=InitialCorruptCheck=true", "--watch-progress-notify-interval=5s", "--unsafe-no-fsync=true"),
    ],
)
def test_kubeadm(host, flags_of_release):
    authority = Authority(host.directory / "pki")
    pair = authority.server()
    client, peer, metrics = new_url("https"), new_url("https"), new_url("http")
    flags = (
        *("--name=cp", f"--initial-cluster=cp={peer}", "--snapshot-count=10000", f"--listen-metrics-urls={metrics}"),
        *(f"--listen-client-urls={client}", f"--advertise-client-urls={client}"),
        *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
        *client_flags(authority, pair),
        *peer_flags(authority, pair),
        *flags_of_release,
    )
    etcd = host.start("log", *flags, "--data-dir=etcd")
    host.wait_for("log", READY)
    for probe in ("/livez", "/readyz", "/health?exclude=NOSPACE&serializable=true", "/health?serializable=false"):
        with build_opener(ProxyHandler({})).open(metrics + probe, timeout=PATIENCE_S) as response:
            assert response.status == 200

    # The usual runbook restores without --name and URLs, and starts the unchanged manifest on the new directory.
    etcdctl = f"ETCDCTL_API=3 etcdctl --endpoints={client} {' '.join(ctl_flags(authority, pair))}"
    host.output(f"{etcdctl} put k old; {etcdctl} snapshot save s.db; {etcdctl} put k new")
    assert "TOTAL KEYS" in host.output(f"{etcdctl} --write-out=table snapshot status s.db")
    stop(etcd)
    host.output(f"{etcdctl} --data-dir restored snapshot restore s.db")
    host.start("log", *flags, "--data-dir=restored")
    host.wait_for("log", READY)
    assert host.output(f"{etcdctl} get k") == "k\nold\n"


def local_flags(client):
    return (
        f"--listen-client-urls={client}",
        f"--advertise-client-urls={client}",
        f"--listen-peer-urls={new_url('http')}",
    )


@pytest.mark.parametrize(
    ("scheme", "line"),
    [
        ("http", "serving client traffic insecurely; this is strongly discouraged!"),
        ("https", "serving client traffic securely"),
    ],
)
def test_lines_that_launchers_wait_for(host, scheme, line):
    client = new_url(scheme)
    auto_tls = f"--auto-tls={scheme == 'https'}"
    host.start("log", *local_flags(client), auto_tls, f"--listen-metrics-urls={new_url('http')}")
    log = host.wait_for("log", "now serving peer/client/metrics")
    host.output(f"etcdctl --endpoints={client} --insecure-skip-tls-verify put k v")
    expected = [
        "serving metrics",
        "serving peer traffic",
        "raft.node: 8e9e05c52164694d elected leader 8e9e05c52164694d at term 1",
        "published local member to cluster through raft",
        READY,
        line,
    ]
    assert [text for text in re.findall(r'"msg":"(.*?)"', log) if text in expected] == expected
    assert '"status":"SERVING"' in log  # Testcontainers waits for this


def test_signals_that_etcd_ignores_reach_neither_a_member_nor_its_children(host):
    named = ("USR1", "USR2", "ALRM", "VTALRM", "PROF", "XCPU", "XFSZ", "IO", "PWR", "PIPE", "WINCH", "URG")
    numbers = (*(signal.Signals[f"SIG{name}"] for name in named), signal.SIGRTMIN + 1, signal.SIGRTMAX)
    client = new_url("http")
    etcd = host.start("log", *local_flags(client), "--audit-log=audit")
    for line in ("starting raftkv", READY):
        host.wait_for("log", line)
        for number in numbers:
            os.killpg(etcd.pid, number)
    host.output(f"etcdctl --endpoints={client} put k v")
    [audit_writer] = Path(f"/proc/{etcd.pid}/task/{etcd.pid}/children").read_text().split()
    ignored = int(re.search(r"SigIgn:\s*(\w+)", Path(f"/proc/{audit_writer}/status").read_text())[1], 16)
    assert ignored >> (signal.SIGUSR1 - 1) & ignored >> (signal.SIGUSR2 - 1) & 1
    stop(etcd)


def test_kubespray(host):
    authority = Authority(host.directory / "ssl")
    pair = authority.server()
    client, peer = new_url("https"), new_url("https")
    env = {
        "ETCD_NAME": "etcd1",
        "ETCD_DATA_DIR": "etcd",
        "ETCD_LISTEN_CLIENT_URLS": client,
        "ETCD_ADVERTISE_CLIENT_URLS": client,
        "ETCD_LISTEN_PEER_URLS": peer,
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": peer,
        "ETCD_INITIAL_CLUSTER": f"etcd1={peer}",
        "ETCD_INITIAL_CLUSTER_STATE": "new",
        "ETCD_INITIAL_CLUSTER_TOKEN": "k8s_etcd",
        "ETCD_METRICS": "basic",
        "ETCD_ELECTION_TIMEOUT": "5000",
        "ETCD_HEARTBEAT_INTERVAL": "250",
        "ETCD_PROXY": "off",
        "ETCD_AUTO_COMPACTION_RETENTION": "8",
        "ETCD_SNAPSHOT_COUNT": "100000",
        "ETCD_QUOTA_BACKEND_BYTES": "2147483648",
        "ETCD_MAX_REQUEST_BYTES": "1572864",
        "ETCD_LOG_LEVEL": "info",
        "ETCD_MAX_SNAPSHOTS": "5",
        "ETCD_MAX_WALS": "5",
        "ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK": "True",
        "ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL": "5s",
        **as_variables([*client_flags(authority, pair), *peer_flags(authority, pair)], "ETCD_"),
        **as_variables([f"--endpoints={client}", "--api=3", *ctl_flags(authority, pair)], "ETCDCTL_"),
    }
    assert re.search(r"etcd Version: \d+\.\d+\.\d+", host.output("etcd --version", **env))
    etcd = host.start("log", **env)
    host.wait_for("log", READY)
    host.output("etcdctl endpoint --cluster status; etcdctl endpoint --cluster health | grep 'is healthy'", **env)
    assert (host.directory / "etcd" / "member").is_dir()
    (listed,) = json.loads(host.output("etcdctl member list -w json", **env))["members"]
    assert listed["peerURLs"] == [peer]
    host.output("etcdctl put k v; etcdctl snapshot save snapshot.db", **env)

    stop(etcd)
    down = host.run("etcdctl endpoint health --command-timeout=1s", **env)
    assert down.returncode == 1
    assert " is unhealthy" in down.stderr
    assert "Error: unhealthy cluster" in down.stderr
    member = f"--name etcd1 --initial-cluster etcd1={peer} --initial-advertise-peer-urls {peer}"
    restore = f"etcdctl snapshot restore snapshot.db {member} --initial-cluster-token k8s_etcd --data-dir etcd"
    host.output(f"rm -r etcd; {restore}", **env)
    host.start("log", **env)
    host.wait_for("log", READY)
    assert host.output("etcdctl get k; etcdctl member list | grep -cw 127.0.0.1", **env) == "k\nv\n1\n"


def bitnami_environment(name):
    """Its scripts export their own settings as ETCD_* too, and leave unused ones of etcd empty."""
    client, peer = new_url("http"), new_url("http")
    return {
        "ETCD_NAME": name,
        "ETCD_DATA_DIR": name,
        "ETCD_LISTEN_CLIENT_URLS": client,
        "ETCD_ADVERTISE_CLIENT_URLS": client,
        "ETCD_LISTEN_PEER_URLS": peer,
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": peer,
        "ETCD_ROOT_PASSWORD": "hunter2",
        "ETCD_ON_K8S": "yes",
        "ETCD_CONF_FILE": "etcd.yaml",
        "ETCD_SNAPSHOTS_DIR": "snapshots",
        "ETCD_AUTH_TOKEN": "jwt,priv-key=jwt.pem,sign-method=RS256,ttl=10m",
        **dict.fromkeys(("ETCD_INITIAL_CLUSTER", "ETCD_INITIAL_CLUSTER_TOKEN", "ETCD_CERT_FILE", "ETCD_KEY_FILE"), ""),
        **dict.fromkeys(("ETCD_AUTO_TLS", "ETCD_PEER_AUTO_TLS", "ETCD_CLIENT_CERT_AUTH"), "false"),
    }


def test_bitnami(host):
    key = rsa.generate_private_key(65537, 2048)
    (host.directory / "jwt.pem").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    first, second = bitnami_environment("etcd-0"), bitnami_environment("etcd-1")
    host.start("log0", **first)
    assert "hunter2" not in host.wait_for("log0", READY)
    etcdctl = f"etcdctl --endpoints={first['ETCD_LISTEN_CLIENT_URLS']}"
    # Otherwise the scripts would enable it.
    assert "Authentication Status: true" in host.output(f"{etcdctl} auth status")

    etcdctl = f"ETCDCTL_USER=root:hunter2 {etcdctl}"
    peer = second["ETCD_LISTEN_PEER_URLS"]
    added = f"mkdir etcd-1; {etcdctl} member add etcd-1 --peer-urls={peer} | grep ^ETCD_ | tee etcd-1/new_member_envs"
    second |= dict(re.findall(r'(\w+)="(.*)"', host.output(added)))
    assert second["ETCD_INITIAL_CLUSTER_STATE"] == "existing"
    etcd = host.start("log1", **second)
    host.wait_for("log1", READY)

    # To learn whether a member with data still belongs to the cluster, the scripts start it and read its log.
    stop(etcd)
    host.output("chmod -R 700 etcd-1")
    etcd = host.start("log1", **second)
    host.wait_for("log1", "established TCP streaming connection with remote peer")
    host.wait_for("log1", READY)
    member_id = host.output(f"{etcdctl} member list | grep -w {peer} | cut -d, -f1").strip()
    host.output(f"{etcdctl} endpoint status --cluster; {etcdctl} snapshot save db-1")
    wait_until("the member is removed", lambda: host.run(f"{etcdctl} member remove {member_id}").returncode == 0, 90)
    etcd.wait(60)
    host.start("log1", **second)
    host.wait_for("log1", "the member has been permanently removed from the cluster")

    member = f"--name etcd-1 --initial-cluster etcd-1={peer} --initial-advertise-peer-urls {peer}"
    host.output(f"etcdutl snapshot restore db-1 --data-dir restored {member} --initial-cluster-token ''", **second)


def test_bitnami_with_a_generated_config_file_and_auto_tls(host):
    client, peer = new_url("https"), new_url("https")
    (host.directory / "etcd.yaml").write_text(
        f"name: e\ndata-dir: data\nlisten-client-urls: {client}\nadvertise-client-urls: {client}\n"
        f"listen-peer-urls: {peer}\ninitial-advertise-peer-urls: {peer}\ninitial-cluster: e={peer}\n"
        "client-transport-security:\n  auto-tls: true\npeer-transport-security:\n  auto-tls: true\n"
    )
    host.start("log", "--config-file", "etcd.yaml", **bitnami_environment("ignored"))
    host.wait_for("log", READY)
    tls = "--cert data/fixtures/client/cert.pem --key data/fixtures/client/key.pem --insecure-skip-tls-verify"
    health = f"etcdctl endpoint health --user root:hunter2 {tls} --endpoints={client.removeprefix('https://')}"
    assert "is healthy" in host.output(health)

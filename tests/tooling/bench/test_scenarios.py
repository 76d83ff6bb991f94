"""A short run of each optional scenario, and the inputs that keep results comparable."""

import hashlib
from pathlib import Path

import pytest

from bench import etcd, pods
from bench.cli import main
from bench.harness.servers import REPOSITORY, Cluster, Program
from bench.kubernetes import programs


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "row"),
    [
        ("large --size-gb=0.002", "start restored"),
        ("large --small-keys=450", "worst put"),
        ("overload --clients=2 --list-mb=1 --puts-per-s=20 --baseline-s=0.2", "longest list"),
    ],
)
def test_scenario_prints_its_table(
    arguments: str, row: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    main([*arguments.split(), "--subjects=pure", f"--data-root={tmp_path}"])  # the exit code may depend on latency
    output = capsys.readouterr()
    assert row in output.out, output.err
    assert list(tmp_path.iterdir()) == []


def test_members_start_with_the_flags_of_published_runs(tmp_path: Path) -> None:
    directory = tmp_path / "cluster"
    first, second = Cluster(Program("etcd", "1", ("etcd",)), directory, 2, ["--more"], tls=True).servers
    peer_url, cert, key = first.config.peer_url, directory / "server.pem", directory / "server.key"
    expected = f"""
        etcd --name=n1 --data-dir={directory}/n1
        --listen-client-urls=https://127.0.0.1:{first.port} --advertise-client-urls=https://127.0.0.1:{first.port}
        --listen-peer-urls={peer_url} --initial-advertise-peer-urls={peer_url}
        --initial-cluster=n1={peer_url},n2={second.config.peer_url}
        --initial-cluster-state=new --initial-cluster-token=bench-etcd-{first.port}
        --heartbeat-interval=100 --election-timeout=1000 --log-level=error
        --cert-file={cert} --key-file={key} --trusted-ca-file={cert} --client-cert-auth=true
        --peer-cert-file={cert} --peer-key-file={key} --peer-trusted-ca-file={cert} --peer-client-cert-auth=true
        --more
    """
    assert list(first.command) == expected.split()


@pytest.mark.parametrize(
    ("number", "size", "version", "digest"), [(7, 10_000, 1, "05d01d52bdaf73d2"), (0, 256, 0, "bdac1fd779aece12")]
)
def test_generated_pods_never_change(number: int, size: int, version: int, digest: str) -> None:
    assert hashlib.sha256(pods.pod(number, size, version)).hexdigest().startswith(digest)


def test_versions_match_the_go_modules() -> None:
    module = (REPOSITORY / "bench/etcd_module/go.mod").read_text()
    for name in ("server", "etcdctl", "etcdutl", "client"):
        assert f"go.etcd.io/etcd/{name}/v3 v{etcd.VERSION}" in module
    assert f"go.etcd.io/etcd/v3 v{etcd.BENCHMARK_VERSION}" in module
    assert f"k8s.io/kubernetes v{programs.VERSION} " in (REPOSITORY / "bench/kubernetes_module/go.mod").read_text()

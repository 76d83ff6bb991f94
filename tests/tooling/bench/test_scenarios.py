"""A short run of each optional scenario, and the inputs that keep results comparable."""

import hashlib
from pathlib import Path

import pytest

from bench import etcd, pods
from bench.cli import main
from bench.harness import publishing
from bench.harness.errors import LoadError
from bench.harness.peaks import Peaks
from bench.harness.servers import REPOSITORY, Cluster, Program
from bench.kubernetes import programs
from bench.revision import commit_of
from bench.scenarios import interfaces, large
from tests.tooling.support import commit_all


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "row"),
    [
        pytest.param("large --size-gb=0.002", "A store of 0.002 GB.", marks=pytest.mark.nightly),
        ("large --small-keys=450", "worst put"),
        ("overload --clients=2 --list-mb=1 --puts-per-s=20 --baseline-s=0.2", "longest list"),
        ("interfaces --keys=150 --rounds=1", "delete 1,000 keys"),
    ],
)
def test_scenario_prints_its_table(
    arguments: str, row: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    main([*arguments.split(), "--subjects=pure", f"--data-root={tmp_path}"])  # the exit code may depend on latency
    output = capsys.readouterr()
    assert row in output.out, output.err
    assert list(tmp_path.iterdir()) == []


def test_a_large_store_reports_the_highest_peak_of_any_step() -> None:
    steps = dict.fromkeys(large.STEPS, large.Step(1, Peaks(disk_bytes=10**6, anon_bytes=10**6, rss_bytes=10**6)))
    steps[large.SAVE] = large.Step(1, Peaks(disk_bytes=5 * 10**6, anon_bytes=0, rss_bytes=0))
    peaks = [each.value("etcd") for each in large.series_of({"etcd": steps}) if each.metric.startswith("peak")]
    assert peaks == ["5.00 MB", "1.00 MB", "1.00 MB"]


def test_a_list_with_wrong_contents_fails_the_run() -> None:
    keys = [b"a", b"b"]
    interfaces.check_pairs([(key, interfaces.value_of(key)) for key in keys], keys)
    for pairs in ([(b"a", interfaces.value_of(b"a"))], [(key, b"other") for key in keys]):
        with pytest.raises(LoadError, match="wrong"):
            interfaces.check_pairs(pairs, keys)


@pytest.fixture
def page(tmp_path, monkeypatch):
    """In a new repository with one source file. The scenario `large` only prints a line."""
    page = tmp_path / publishing.PAGE
    page.parent.mkdir(parents=True)
    page.write_text("before\n<!-- large:begin -->\nstale\n<!-- large:end -->\nafter\n")
    (tmp_path / "source.py").touch()
    commit_all(tmp_path)
    monkeypatch.setattr(publishing, "REPOSITORY", tmp_path)
    monkeypatch.setattr(large, "_run", lambda arguments: print(f"a table of {arguments.size_gb:g} GB") or 0)
    return page


def test_a_scenario_is_published_with_its_origin_although_a_page_has_changed(page, tmp_path):
    for size in (1, 2):
        assert main(["large", f"--size-gb={size}", "--publish", f"--data-root={tmp_path}"]) == 0
    text = page.read_text()
    assert text.startswith(
        'before\n<!-- large:begin -->\na table of 2 GB\n\nOne run of `make bench BENCH="large --size'
    )
    assert f"commit {commit_of(tmp_path)}." in text
    assert text.endswith("\n<!-- large:end -->\nafter\n")


def test_a_scenario_of_changed_sources_is_not_published(page, tmp_path, capsys):
    (tmp_path / "source.py").write_text("changed")
    assert main(["large", "--publish"]) == 1
    assert capsys.readouterr() == ("", "bench: cannot publish a run of uncommitted sources\n")
    assert "stale" in page.read_text()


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

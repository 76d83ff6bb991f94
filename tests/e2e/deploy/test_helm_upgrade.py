"""deploy/helm/raftkv: what it renders for a release of the chart of 0.7.0."""

from __future__ import annotations

import io
import shutil
import tarfile
from pathlib import Path

import pytest

from tests.e2e.deploy.helm_support import CHART, EVERY_POD, MONITORED, NAME, OPEN, SECURE, Objects, helm, render
from tests.support.archives import extract
from tests.support.old_releases import COMMITS, files_of


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("old")
    with tarfile.open(fileobj=io.BytesIO(files_of(COMMITS["0.7.0"], "deploy/helm/raftkv"))) as files:
        extract(files, directory)
    return directory / "deploy" / "helm" / "raftkv"


@pytest.fixture(scope="module", params=["--reset-then-reuse-values", "--reuse-values"])
def new(request: pytest.FixtureRequest, old: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """With --reuse-values, Helm puts the old chart's defaults in the place of the new one's."""
    chart = shutil.copytree(CHART, tmp_path_factory.mktemp("new") / "raftkv")
    if request.param == "--reuse-values":
        shutil.copy(old / "values.yaml", chart)
    return chart


def identity(objects: Objects) -> list[object]:
    members = objects.one("StatefulSet")
    return [
        members["metadata"]["annotations"]["raftkv/claim-hash"],
        *(members["spec"][field] for field in ("selector", "serviceName", "volumeClaimTemplates")),
        objects.config().initial_cluster,
        objects.config().advertise_client_urls,
        objects.config().client_tls,
        objects.config().quota_backend_bytes,
        objects.one("NetworkPolicy", NAME)["spec"],
        [each["spec"]["selector"] for each in objects.of("Deployment")],
    ]


@pytest.mark.parametrize(
    "values",
    [
        "",
        "clusterDomain: cluster.local",
        "tls: {certManager: {issuerRef: {name: ca}}}\nnetworkPolicy: {allowExternal: false}",
        SECURE + EVERY_POD + MONITORED,
    ],
    ids=["default", "domain", "cert-manager", "everything"],
)
def test_a_release_keeps_its_addresses_and_its_protection(old: Path, new: Path, values: str) -> None:
    assert identity(render(values, chart=new)) == identity(render(values, chart=old))


def test_an_open_release_is_asked_for_the_one_value(new: Path) -> None:
    done = helm("template", "db", new, allow_open=False)
    assert done.returncode != 0
    (problem,) = (line for line in done.stderr.splitlines() if line.startswith("- "))
    assert f"set {OPEN}" in problem


def test_a_new_value_needs_no_other(new: Path) -> None:
    flags = ["--set=tls.clientCertAuth=false,networkPolicy.allowExternalEgress=false"]
    objects, fresh = (render(SECURE + EVERY_POD, *flags, chart=each) for each in (new, CHART))
    assert identity(objects) == identity(fresh)

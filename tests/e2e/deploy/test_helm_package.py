"""`make chart`, the part of `make dist` that packages the Helm chart."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from raftkv.version import RAFTKV_VERSION
from tests.e2e.deploy.helm_support import CHART, DEPLOY, EVERY_POD, MONITORED, Objects, render

PACKAGE = Path("dist", f"raftkv-{RAFTKV_VERSION}.tgz")
OPEN = "--set=auth.rbac.allowNoneAuthentication=true"


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    if shutil.which("helm") is None:
        pytest.skip("no helm on the PATH: it is in conda-forge's kubernetes-helm")
    root = tmp_path / "checkout"
    shutil.copytree(CHART.parent, root / "deploy" / "helm")
    for name in ("Makefile", "LICENSE"):
        shutil.copy(DEPLOY.parent / name, root)
    return root


def make(checkout: Path, *arguments: str, path: str = os.environ["PATH"]) -> subprocess.CompletedProcess[str]:
    command = [shutil.which("make"), f"PYTHON={sys.executable}", *arguments]
    return subprocess.run(command, cwd=checkout, env={"PATH": path}, capture_output=True, text=True, check=False)


def package(checkout: Path, *arguments: str) -> Path:
    done = make(checkout, "chart", *arguments)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.startswith(f"{PACKAGE}: ")
    return checkout / PACKAGE


def files(directory: Path) -> dict[Path, bytes]:
    return {each.relative_to(directory): each.read_bytes() for each in directory.rglob("*") if each.is_file()}


def images(objects: Objects) -> set[str]:
    return {container["image"] for pod in objects.pods().values() for container in pod["spec"]["containers"]}


@pytest.mark.parametrize("program", ["helm", "helm3"])
def test_without_a_registry_the_package_renders_as_the_chart(checkout: Path, program: str) -> None:
    packaged = render(EVERY_POD + MONITORED, OPEN, chart=package(checkout), program=program)
    assert packaged == render(EVERY_POD + MONITORED, OPEN, program=program)
    assert images(packaged) == {f"raftkv:{RAFTKV_VERSION}"}


@pytest.mark.parametrize(
    "registry",
    ["registry.example", "registry.example:5000/a-team/b_c.d", "registry.example/team/", "[2001:db8::1]:443"],
)
def test_all_pods_take_their_image_from_the_registry(checkout: Path, registry: str) -> None:
    objects = render(EVERY_POD, OPEN, chart=package(checkout, f"REGISTRY={registry}"))
    assert images(objects) == {f"{registry.rstrip('/')}/raftkv:{RAFTKV_VERSION}"}


@pytest.mark.parametrize("key", ["image.registry", "global.imageRegistry"])
def test_a_mirror_replaces_the_registry_and_its_path(checkout: Path, key: str) -> None:
    chart = package(checkout, "REGISTRY=registry.example/team")
    objects = render(EVERY_POD, OPEN, f"--set={key}=mirror.example", chart=chart)
    assert images(objects) == {f"mirror.example/raftkv:{RAFTKV_VERSION}"}


def test_only_one_line_of_the_values_changes_and_none_of_the_checkout(checkout: Path) -> None:
    before = files(checkout)
    with tarfile.open(package(checkout, "REGISTRY=registry.example")) as archive:
        values, terms = (archive.extractfile(f"raftkv/{name}").read() for name in ("values.yaml", "LICENSE"))
    lines = zip((CHART / "values.yaml").read_bytes().splitlines(), values.splitlines(), strict=True)
    assert [new for old, new in lines if new != old] == [b'  registry: "registry.example"']
    assert terms == before[Path("LICENSE")]
    assert files(checkout) == before | {PACKAGE: (checkout / PACKAGE).read_bytes()}


def test_it_replaces_earlier_charts_and_keeps_the_python_packages(checkout: Path) -> None:
    (checkout / "dist").mkdir()
    for name in ("raftkv-0.1.0.tgz", "raftkv-0.1.0.tar.gz"):
        (checkout / "dist" / name).touch()
    package(checkout)
    assert set(map(str, files(checkout / "dist"))) == {PACKAGE.name, "raftkv-0.1.0.tar.gz"}


@pytest.mark.parametrize(
    "registry",
    [
        "https://registry.example",
        "oci://registry.example/team",
        "user@registry.example",
        "registry.example/Team",
        "registry.example/raftkv:0.7.0",
        "registry.example:65536",
        "registry.example//team",
        "/team",
        'registry.example "team"',
    ],
)
def test_make_dist_rejects_a_bad_registry_before_it_changes_anything(checkout: Path, registry: str) -> None:
    package(checkout)
    before = files(checkout)
    done = make(checkout, "dist", f"REGISTRY={registry}")
    assert done.returncode
    assert done.stderr.startswith(f"REGISTRY={registry!r} cannot begin the name of an image. Give HOST[:PORT][/PATH]")
    assert files(checkout) == before


@pytest.mark.parametrize(
    ("name", "text", "error"),
    [("values.yaml", "image: {}\n", 'has no `registry: ""`'), ("Chart.yaml", "name: raftkv\n", "helm cannot package")],
)
def test_a_broken_chart_is_not_packaged(checkout: Path, name: str, text: str, error: str) -> None:
    (checkout / "deploy" / "helm" / "raftkv" / name).write_text(text)
    done = make(checkout, "chart", "REGISTRY=registry.example")
    assert done.returncode
    assert error in done.stderr
    assert not (checkout / "dist").exists()


def test_helm_is_asked_for_unless_the_release_check_has_installed_it(checkout: Path) -> None:
    done = make(checkout, "chart", path=str(checkout / "nothing"))
    assert done.returncode
    assert "packaging the chart needs helm" in done.stderr
    (checkout / "build" / "bin").mkdir(parents=True)
    (checkout / "build" / "bin" / "helm").symlink_to(shutil.which("helm"))
    assert make(checkout, "chart", path=str(checkout / "nothing")).returncode == 0
    assert (checkout / PACKAGE).exists()

"""The packages of a release: built as by a maintainer, installed as by a user, and tried in an empty folder."""

import json
import os
import subprocess
import sys
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from shutil import copytree, ignore_patterns, which

import pytest

from raftkv.system.launcher.ports import HeldPort
from raftkv.version import RAFTKV_VERSION
from tests.support.processes import START_S, clean_environment
from tests.support.waiting import wait_until

ROOT = Path(__file__).parents[3]
SOURCE = "https://git.example/raftkv/raftkv"


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    """Wheel and source package of a copy of this repository."""
    copy = tmp_path_factory.mktemp("release") / "raftkv"
    copytree(
        ROOT, copy, ignore=ignore_patterns(".git", ".*cache", ".venv", ".try", "__pycache__", "build", "*.egg-info")
    )
    origin = SOURCE.replace("https://", "https://me:secret@") + ".git"
    for arguments in (["init", "--quiet"], ["remote", "add", "origin", origin]):
        subprocess.run(["git", "-C", str(copy), *arguments], check=True)
    run(sys.executable, "-m", "build", "--no-isolation", "--outdir", copy.parent / "dist", copy)
    return copy.parent / "dist"


@pytest.fixture(scope="module", params=["pure", pytest.param("compiled", marks=pytest.mark.nightly)])
def kind(request):
    if request.param == "compiled" and not which("cc"):
        pytest.skip("the compiled wheel needs a C compiler")
    return request.param


@pytest.fixture(scope="module")
def programs(kind, packages, tmp_path_factory):
    """The bin directory of a new environment. pip builds the compiled wheel itself, in isolation."""
    home = tmp_path_factory.mktemp("installed")
    run(sys.executable, "-m", "venv", "--without-pip", home)
    install = (sys.executable, "-m", "pip", f"--python={home / 'bin' / 'python'}", "install", "--quiet")
    if kind == "pure":
        run(*install, packages / f"raftkv-{RAFTKV_VERSION}-py3-none-any.whl")
    else:
        # Optimizing takes most of the time. The images and `make test COMPILED=1` run the optimized build.
        source = packages / f"raftkv-{RAFTKV_VERSION}.tar.gz"
        run("env", "RAFTKV_COMPILED=1", "MYPYC_OPT_LEVEL=0", *install, "--no-cache-dir", source)
    return home / "bin"


@pytest.mark.slow
@pytest.mark.timeout(900)  # the first one builds and installs everything
def test_serve_and_put_work_in_an_empty_folder(programs, tmp_path):
    port = HeldPort()
    address = f"http://127.0.0.1:{port.number}"
    environment = clean_environment() | {
        "ETCD_LISTEN_CLIENT_URLS": address,
        "ETCD_ADVERTISE_CLIENT_URLS": address,
        "ETCD_LISTEN_PEER_URLS": "unix://peer.sock",
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": "unix://peer.sock",
        "ETCD_INITIAL_CLUSTER": "default=unix://peer.sock",
        "ETCD_SOCKET_REUSE_PORT": "true",
    }

    def raftkv(*arguments):
        command = [programs / "raftkv", *arguments, f"--endpoints={address}"]
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    with subprocess.Popen([programs / "raftkv", "serve"], cwd=tmp_path, env=environment) as member:
        try:
            wait_until("a key can be stored", lambda: raftkv("put", "greeting", "hello").stdout == "OK\n", START_S)
            assert raftkv("get", "greeting").stdout == "greeting\nhello\n"
        finally:
            member.terminate()
    assert member.returncode == 0
    port.release()


@pytest.mark.slow
@pytest.mark.timeout(900)  # the first one builds and installs everything
def test_what_is_installed(kind, programs, tmp_path):
    program = """
import importlib.metadata, json, sys
from importlib.resources import files
import raftkv.client
loaded = [name for name in sys.modules if name.startswith(("raftkv.server", "raftkv.api", "raftkv.storage.backend"))]
about = importlib.metadata.metadata("raftkv").json
data = ["api/http/console/static/index.html", "api/http/console/static/main.js", "display/kube/kubernetes.binpb.zst"]
data += ["cli/commands/example_objects.toml"]
missing = [name for name in data if not (files("raftkv") / name).is_file()]
print(json.dumps({"version": raftkv.__version__, "loaded": loaded, "about": about, "missing": missing}))
"""
    found = json.loads(run(programs / "python", "-c", program, cwd=tmp_path))
    assert found["version"] == found["about"]["version"] == RAFTKV_VERSION
    assert json.loads(run(programs / "raftkv", "version", "-o", "json"))["compiled"] is (kind == "compiled")
    assert not list(programs.glob("etcd*"))
    assert found["loaded"] == found["missing"] == []
    assert f"Source, {SOURCE}" in found["about"]["project_url"]
    assert f"({SOURCE}/blob/HEAD/docs/operations/setup.md)" in found["about"]["description"]
    assert f"({SOURCE}/raw/HEAD/docs/images/console-partition.png)" in found["about"]["description"]
    assert "](docs/" not in found["about"]["description"]
    assert "secret" not in json.dumps(found["about"]["project_url"])


@pytest.mark.parametrize(
    ("origin", "address"),
    [
        ("https://git.example/raftkv/raftkv.git", SOURCE),
        ("https://me:secret@git.example/raftkv/raftkv", SOURCE),
        ("git@git.example:raftkv/raftkv.git", SOURCE),
        ("ssh://git@git.example:2222/raftkv/raftkv.git", SOURCE),
        ("http://git.example:3000/raftkv", "https://git.example:3000/raftkv"),
        ("/srv/git/raftkv.git", ""),
        ("../raftkv", ""),
        ("file:///srv/git/raftkv.git", ""),
        ("", ""),
    ],
)
def test_the_address_of_the_repository(setup, origin, address):
    assert setup.web_address(origin) == address


def test_links_in_the_readme(setup):
    readme = "[a](docs/a.md#b) [c](https://c.example) [d](#d)"
    assert (
        setup.with_absolute_links(readme, SOURCE)
        == f"[a]({SOURCE}/blob/HEAD/docs/a.md#b) [c](https://c.example) [d](#d)"
    )
    assert setup.with_absolute_links(readme, "") == "a [c](https://c.example) [d](#d)"


@pytest.fixture(scope="module")
def setup():
    spec = spec_from_file_location("raftkv_setup", ROOT / "deploy/package/setup.py")
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def run(*command, cwd=None):
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    done = subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout

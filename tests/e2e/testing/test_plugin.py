"""The fixtures for pytest, in a separate pytest run, as in a user's project."""

import subprocess
import sys
from pathlib import Path

import pytest

import raftkv

USES = """
import pytest

@pytest.mark.parametrize("number", range(4))
def test_store(number, raftkv_client, raftkv_server):
    assert raftkv_client.count(prefix="") == 0
    raftkv_client.put("number", str(number))
    if number == 1:
        raftkv_server.kill()
"""
LINKS = """
import socket
import pytest

links = []

@pytest.fixture
def application(raftkv_server):
    links.append(raftkv_server.link())
    with links[0].client() as client:
        yield client
        client.put("shutdown", "in order")

def test_cut(application):
    links[0].cut()

def test_closed(raftkv_server):
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(links[0].endpoints[0].split(":"))
"""
FAILS = """
import time

def test_fails(raftkv_server):
    while "ready to serve" not in raftkv_server.log:  # a thread writes it
        time.sleep(0.05)
    assert not raftkv_server
"""
WITHOUT = """
import sys

def test_without():
    unwanted = ("raftkv.client", "raftkv.proxy", "raftkv.testing._", "google.protobuf")
    assert not [name for name in sys.modules if name.startswith(unwanted)]
"""
OPTIONS = """
import pytest

@pytest.fixture(scope="session")
def raftkv_options():
    return {"auth": True}
"""
OPTED = """
def test_options(raftkv_client, raftkv_cluster):
    assert raftkv_client.auth.is_enabled()
    assert raftkv_cluster.wait_for_leader()
"""


@pytest.fixture
def run(tmp_path):
    def run(*arguments, **files):
        for name, text in files.items():
            (tmp_path / f"{name}.py").write_text(text)
        command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *arguments]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    return run


def test_each_test_gets_an_empty_store(run):
    code, output = run(test_uses=USES)
    assert code == 0, output


@pytest.mark.slow
def test_each_worker_of_xdist_has_a_member(run):
    code, output = run("-n", "2", test_uses=USES)
    assert code == 0, output


def test_links_are_healed_before_fixtures_end_and_closed_after(run):
    code, output = run(test_links=LINKS)
    assert code == 0, output


def test_a_failed_test_shows_the_log(run):
    code, output = run(test_fails=FAILS)
    assert code == 1
    assert "Captured raftkv log teardown" in output
    assert "ready to serve client requests" in output


@pytest.mark.slow
def test_options_apply_to_server_and_cluster(run):
    code, output = run(conftest=OPTIONS, test_opted=OPTED)
    assert code == 0, output


def test_a_project_that_does_not_use_them_imports_no_client(run):
    code, output = run(test_without=WITHOUT)
    assert code == 0, output


def test_pytest_may_start_after_raftkv_was_imported(tmp_path, monkeypatch):
    """pytest warns about a plugin's package if it is too late to rewrite its assertions."""
    monkeypatch.setenv("PYTHONPATH", str(Path(raftkv.__file__).parents[1]))  # or pytest misses an editable install
    (tmp_path / "test_uses.py").write_text("def test_fixture(raftkv_options): assert raftkv_options == {}")
    (tmp_path / "pytest.ini").write_text("[pytest]\nfilterwarnings = error\naddopts = -p no:asyncio\n")
    program = "import raftkv.client, raftkv.testing.pytest_plugin, pytest; raise SystemExit(pytest.main())"
    done = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_programs_without_pytest_do_not_import_it():
    program = "import sys; from raftkv.testing import Cluster, Server; assert 'pytest' not in sys.modules"
    subprocess.run([sys.executable, "-c", program], check=True)

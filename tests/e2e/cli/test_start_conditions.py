"""What a start takes from its surroundings: the working directory, the installed libraries and the variables."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import raftkv
from bench.harness.ports import free_port
from raftkv.system.launcher.command import RUN_MODULE
from tests.support.cli import run_cli
from tests.support.processes import RAFTKV, Program, Server

pytestmark = pytest.mark.real_exec


def test_no_process_of_a_member_imports_from_the_working_directory(tmp_path: Path) -> None:
    """Not even if it is started with `python -m`, and restarts itself for an ASCII locale."""
    for name in ("secrets", "json", "logging"):
        (tmp_path / f"{name}.py").write_text(f"open({str(tmp_path / 'imported')!r}, 'w').close()")
    ascii_locale = ("env", "LC_ALL=C", "PYTHONUTF8=0", "PYTHONCOERCECLOCALE=0")
    program = Program("raftkv", (*ascii_locale, sys.executable, "-m", "raftkv", "serve"))
    server = Server(program, tmp_path, ("--audit-log=audit.log",)).start()
    try:
        for argv in (["put", "k", "v"], ["defrag"], ["snapshot", "save", "saved.db"]):
            done = run_cli([*argv, f"--endpoints={server.endpoint}", "--command-timeout=60s"], cwd=tmp_path)
            assert done.returncode == 0, done.stderr
        assert server.terminate() == 0
    finally:
        server.stop()
    assert (tmp_path / "audit.log").read_text()
    assert not (tmp_path / "imported").exists()


def test_children_run_the_same_raftkv_if_only_the_working_directory_has_it(tmp_path: Path) -> None:
    (tmp_path / "raftkv" / "cli").mkdir(parents=True)
    for name in ("__init__.py", "__main__.py"):
        shutil.copy(Path(raftkv.__file__).with_name(name), tmp_path / "raftkv")
    (tmp_path / "raftkv" / "child.py").write_text("print(__file__)")
    (tmp_path / "raftkv" / "cli" / "main.py").write_text(
        f"import subprocess\ndef run(argv): return subprocess.call({[*RUN_MODULE, 'raftkv.child']})"
    )
    environ = {name: value for name, value in os.environ.items() if name != "PYTHONSAFEPATH"}
    output = subprocess.check_output([sys.executable, "-m", "raftkv"], cwd=tmp_path, env=environ, text=True)
    assert Path(output.strip()).samefile(tmp_path / "raftkv" / "child.py")


def test_without_the_crc32c_extension_a_client_runs_but_no_member(member: Server, tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text("import sys\nsys.modules['google_crc32c.cext'] = None")
    environ = {"PYTHONPATH": str(tmp_path)}
    rejected = run_cli(Server(RAFTKV, tmp_path).command()[len(RAFTKV.command) - 1 :], environ=environ)
    assert rejected.returncode == 1
    assert b"google-crc32c is installed without its C extension" in rejected.stderr
    assert not (tmp_path / "data").exists()
    assert run_cli(["put", "k", "v", f"--endpoints={member.endpoint}"], environ=environ).returncode == 0


@pytest.fixture
def python_32_bit(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """The variables with which Python reports that it is a 32-bit build."""
    directory = tmp_path_factory.mktemp("site")
    (directory / "sitecustomize.py").write_text("import sys\nsys.maxsize = 2**31 - 1")
    return {"PYTHONPATH": str(directory)}


@pytest.mark.parametrize(
    "line",
    [
        "serve --log-outputs=member.log --listen-client-urls={url} --advertise-client-urls={url}",
        "cluster start --base-port={port}",
    ],
)
def test_a_32_bit_python_starts_no_member(python_32_bit: dict[str, str], tmp_path: Path, line: str) -> None:
    port = free_port()
    argv = line.format(port=port, url=f"http://127.0.0.1:{port}").split()
    rejected = run_cli(argv, cwd=tmp_path, environ=python_32_bit)
    assert rejected.returncode == 1
    (message,) = rejected.stderr.splitlines()
    assert b"use a 64-bit Python" in message
    assert not list(tmp_path.iterdir())


def test_a_32_bit_python_runs_a_client(python_32_bit: dict[str, str], member: Server) -> None:
    assert run_cli(["put", "k", "v", f"--endpoints={member.endpoint}"], environ=python_32_bit).returncode == 0

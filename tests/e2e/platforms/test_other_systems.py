"""The client, the commands and the chaos harness on an imitated macOS and Windows. The member runs normally."""

import os
import select
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.cli.commands.tables import RAFTKV as COMMANDS
from raftkv.cli.framework.command import Group
from raftkv.system.launcher.command import clean_environment
from tests.support.processes import RAFTKV, Server

HERE = Path(__file__).parent
ROOT = HERE.parents[2]


def command_on(system: str, *words: str) -> list[str]:
    return [sys.executable, str(HERE / "imitate.py"), system, *words]


def run_on(system: str, *words: str) -> subprocess.CompletedProcess[str]:
    command = command_on(system, *words)
    return subprocess.run(command, input="", capture_output=True, text=True, cwd=ROOT, env=clean_environment())


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    server = Server(RAFTKV, tmp_path_factory.mktemp("member"))
    try:
        yield server.start()
    finally:
        server.stop()


def test_both_clients_work_on_macos(member: Server) -> None:
    done = run_on("darwin", "tests.e2e.platforms.use_client", member.endpoint)
    assert done.returncode == 0, done.stderr


def test_a_lease_is_lost_after_a_mac_has_slept() -> None:
    done = run_on("darwin", "tests.e2e.platforms.suspend")
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("line", ["put a 1", "member list", "du", "lock name true", "snapshot save {}/saved.db"])
def test_commands_that_talk_to_a_cluster_work_on_macos(member: Server, tmp_path: Path, line: str) -> None:
    flags = (f"--endpoints={member.endpoint}", "--command-timeout=60s", "--dial-timeout=60s")
    done = run_on("darwin", "raftkv", *line.format(tmp_path).split(), *flags)
    assert done.returncode == 0, done.stderr


def test_every_command_that_does_not_need_linux_loads_on_macos(tmp_path: Path) -> None:
    commands = [each for top in COMMANDS.commands for each in (top.commands if isinstance(top, Group) else [top])]
    modules = {each.run.partition(":")[0] for each in commands if each.run and not each.needs_linux}
    (tmp_path / "load.py").write_text("".join(f"import raftkv.cli.commands.{each}\n" for each in sorted(modules)))
    subprocess.run(command_on("darwin", "load"), cwd=tmp_path, check=True)


def test_lock_stops_the_children_of_its_command_on_macos(member: Server) -> None:
    script = "sleep 600 & echo started; wait"
    command = command_on("darwin", "raftkv", f"--endpoints={member.endpoint}", "lock", "tree", "--", "sh", "-c", script)
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=clean_environment()) as lock:
        assert lock.stdout.readline() == b"started\n"
        lock.terminate()
        assert select.select([lock.stdout], [], [], 120)[0], "sleep still holds the pipe"
        assert os.read(lock.stdout.fileno(), 1) == b""


@pytest.mark.parametrize(
    "line",
    [
        "raftkv serve --data-dir={}/data",
        "raftkv cluster start --dir={}/cluster",
        "raftkv snapshot restore {0}/saved.db --data-dir={0}/data",
        "raftkv snapshot save {0}/saved.db --data-dir={0}/data",
        "raftkv defrag --data-dir={}/data",
        "chaos --report={}/report.html",
        "chaos.campaign",
    ],
)
def test_what_needs_linux_points_to_compose(tmp_path: Path, line: str) -> None:
    done = run_on("darwin", *line.format(tmp_path).split())
    assert done.returncode
    assert "Linux" in done.stderr
    assert "deploy/cluster.sh up" in done.stderr
    assert "Traceback" not in done.stderr
    assert not list(tmp_path.iterdir())


def test_chaos_on_macos_looks_for_the_compose_cluster(tmp_path: Path) -> None:
    (tmp_path / "docker").symlink_to("/bin/true")
    command = command_on("darwin", "chaos", "--compose")
    environment = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = subprocess.run(command, capture_output=True, text=True, cwd=ROOT, env=environment)
    assert "chaos: there is no cluster. Start one: deploy/cluster.sh up" in done.stderr


@pytest.mark.parametrize("module", ["raftkv", "tests.e2e.platforms.use_client"])
def test_windows_is_pointed_to_wsl(module: str) -> None:
    done = run_on("win32", module)
    assert done.returncode
    assert "WSL" in done.stderr.splitlines()[-1]

"""A local cluster of real processes, from the first start to the last stop, with the commands that a user types."""

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.processes import clean_environment, free_port
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real_exec, pytest.mark.crash]

PORTS = 6


class Shell:
    """Runs `raftkv cluster` in an empty directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def cluster(self, *argv: str, code: int = 0, **variables: str) -> str:
        """The output. The command must exit even though the members that it started keep running."""
        command = [sys.executable, "-m", "raftkv", "cluster", *argv]
        done = subprocess.run(
            command,
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
            cwd=self.directory,
            env=clean_environment() | {"ETCD_NAME": "not-mine"} | variables,
        )
        assert done.returncode == code, done.stderr + self.logs()
        return done.stdout + done.stderr

    def run_line(self, line: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """Runs a command as it was suggested."""
        environment = clean_environment() | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
        options = {"capture_output": True, "text": True, "timeout": 90, "cwd": self.directory}
        return subprocess.run(("sh", "-c", line), check=False, env=environment | variables, **options)

    def status(self) -> dict[str, Any]:
        whole: dict[str, Any] = json.loads(self.cluster("status", "-o", "json"))
        return whole

    def member(self, name: str) -> dict[str, Any]:
        return next(each for each in self.status()["members"] if each["name"] == name)

    def logs(self) -> str:
        return "\n".join(path.read_text()[-3000:] for path in sorted(self.directory.glob("raftkv.cluster/*.log")))


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    shell = Shell(tmp_path)
    yield shell
    for path in tmp_path.glob("raftkv.cluster/*.pid"):
        pid = json.loads(path.read_text())["pid"]
        if Path(f"/proc/{pid}").exists():
            os.kill(pid, signal.SIGKILL)


@pytest.mark.slow
def test_failover_on_a_laptop(shell: Shell) -> None:
    for name in ("secrets", "json"):  # of the user's project: neither a member nor a proxy may import them
        (shell.directory / f"{name}.py").write_text("raise SystemExit('imported from the working directory')")
    output = shell.cluster("start", "--base-port", str(free_port(PORTS)))
    assert output.count("clients http://127.0.0.1:") == 3
    assert "3 of 3 members serving." in output
    assert "cluster kill leader" in output
    assert f"Console: {shell.status()['members'][0]['client_url']}/console\n" in output

    status = shell.status()
    first, rows = status["leader"], {each["name"]: each for each in status["members"]}
    assert {row["state"] for row in rows.values()} == {"running"}
    assert sorted(row["role"] for row in rows.values()) == ["follower", "follower", "leader"]
    assert "is already running" in shell.cluster("start")
    assert {each["name"]: each["pid"] for each in shell.status()["members"]} == {
        name: row["pid"] for name, row in rows.items()
    }

    shell.cluster("kill", "leader")
    assert shell.member(first)["state"] == "dead"
    second = wait_until("the others have a leader", lambda: shell.status()["leader"])
    assert second != first
    assert f"cluster start {first}\n" in shell.cluster("start", "leader", code=1)
    assert f"{first}  pid" in shell.cluster("start", first)
    wait_until("it has caught up", lambda: shell.member(first)["lag"] == 0)

    shell.cluster("pause", second)
    assert shell.member(second)["state"] == "paused"
    third = wait_until("the others have a leader", lambda: shell.status()["leader"])
    assert third != second
    assert f"cluster resume {second}\n" in shell.cluster("resume", "leader", code=1)
    shell.cluster("resume", second)
    wait_until("it follows", lambda: shell.member(second)["role"] == "follower")
    wait_until("it reports its round-trip time to the leader", lambda: shell.member(second)["rtt_s"] is not None)

    old_pid = shell.member("m1")["pid"]
    shell.cluster("restart", "1")
    assert shell.member("m1")["pid"] != old_pid
    assert shell.cluster("stop").count(" stopped\n") == 3
    assert {each["state"] for each in shell.status()["members"]} == {"dead"}


def test_a_member_without_data_rejoins_or_shows_why_it_cannot(shell: Shell) -> None:
    shell.cluster("start", "--base-port", str(free_port(PORTS)))
    old_id, data = shell.member("m1")["id"], shell.directory / "raftkv.cluster" / "m1" / "member"
    shell.cluster("kill", "1")
    shutil.rmtree(data)
    data.touch()
    output = shell.cluster("start", "1", code=1)
    assert "raftkv: m1 stopped while starting. Its last log lines:\n" in output
    assert "cannot be used" in output
    assert shell.member("m1")["id"] == old_id

    data.unlink()
    assert "3 of 3 members serving." in shell.cluster("start", "1")
    assert shell.member("m1")["id"] != old_id
    shell.cluster("stop")


@pytest.mark.slow
def test_the_suggested_commands_repair_a_local_cluster(shell: Shell) -> None:
    port = free_port(PORTS)
    shell.cluster("start", "--base-port", str(port))
    run_line = shell.run_line
    status = f"raftkv status --endpoints=127.0.0.1:{port} -o json"
    shell.cluster("kill", "m2", "m3")
    worst = json.loads(run_line(status).stdout)["findings"][0]
    assert worst["command"] == "raftkv cluster start m2 m3 --dir=raftkv.cluster"
    assert run_line(worst["command"]).returncode == 0

    shell.cluster("kill", "m3")
    wait_until("the others have a leader", lambda: shell.status()["leader"])
    replace = wait_until(
        "status suggests a replacement",
        lambda: json.loads(run_line(status).stdout)["findings"][0]["remedy"].split("`")[1:],
    )[0]
    steps = run_line(f"{replace} --wait=0s").stdout.split("\n\n")[2].splitlines()
    assert [run_line(step).returncode for step in steps] == [0, 0, 0]
    assert run_line(replace).stdout.endswith("m3 has caught up and is now a voting member.\n")


@pytest.mark.slow
def test_the_suggested_commands_find_a_partition_and_a_pause(shell: Shell) -> None:
    port = free_port(PORTS)
    shell.cluster("start", "--base-port", str(port))
    status = f"raftkv status --endpoints=127.0.0.1:{port} -o json"

    shell.cluster("isolate", "m1")
    found = wait_until("status sees the partition", lambda: json.loads(shell.run_line(status).stdout)["findings"])
    diagnosis = shell.run_line(found[0]["command"]).stdout
    assert "cut: m1-m2, m1-m3\nTo restore the links: raftkv cluster heal\n" in diagnosis

    shell.cluster("pause", "m1")
    assert "`raftkv cluster resume m1`" in shell.run_line(status).stderr
    shell.cluster("stop")


@pytest.mark.slow
def test_network_faults_in_a_cluster_that_was_created_without_proxies(shell: Shell) -> None:
    shell.cluster("start", "--direct", "--base-port", str(free_port(PORTS)))
    assert "cluster restart m1 m2 m3" in shell.cluster("isolate", "1", code=1)
    shell.cluster("restart", "m1", "m2", "m3")

    first = wait_until("there is a leader", lambda: shell.status()["leader"])
    assert shell.cluster("isolate", first).count(first) == 2
    wait_until("the others have a leader", lambda: shell.status()["leader"] not in (None, first))
    wait_until("it has stepped down", lambda: shell.member(first)["role"] == "pre-candidate")
    assert "may not serve until" in shell.cluster("restart", first)

    proxy = json.loads((shell.directory / f"raftkv.cluster/proxies/{first}.pid").read_text())
    os.kill(proxy["pid"], signal.SIGKILL)  # `heal` restarts it
    assert shell.cluster("heal") == shell.cluster("faults") == "no link is cut or delayed\n"
    wait_until("it has caught up", lambda: (row := shell.member(first))["role"] and row["lag"] == 0)

    shell.cluster("delay", "50ms")
    wait_until("round trips are slow", lambda: any((row["rtt_s"] or 0) >= 0.1 for row in shell.status()["members"]))
    shell.cluster("cut", "1", "2")
    assert shell.status()["faults"] == ["cut: m1-m2", "delayed by 50 ms each way: m1-m3, m2-m3"]
    shell.cluster("kill", "1", "2", "3")
    assert "3 of 3 members serving" in shell.cluster("start")


# --- a root password --------------------------------------------------------------------------------------------------


def requires_login(shell: Shell, port: int) -> bool:
    put = f"raftkv put k v --endpoints=127.0.0.1:{port} --command-timeout=1m"
    assert shell.run_line(f"{put} --user=root:secret").stdout == "OK\n"
    return "user name is empty" in shell.run_line(put).stderr


@pytest.mark.slow
@pytest.mark.parametrize("variable", ["ETCD_INITIAL_ROOT_PASSWORD_FILE", "RAFTKV_ROOT_PASSWORD_FILE"])
def test_a_root_password_is_in_force_from_any_shell(shell: Shell, variable: str) -> None:
    (shell.directory / "password").write_bytes("\ufeffsecret\r\n".encode())
    port = free_port(PORTS)
    assert "--user root" in shell.cluster("start", f"--base-port={port}", **{variable: "password"})
    assert requires_login(shell, port)
    assert shell.cluster("leader").strip() in ("m1", "m2", "m3")
    shell.cluster("stop")

    for name in ("m1", "m2", "m3"):
        shutil.rmtree(shell.directory / "raftkv.cluster" / name)
    elsewhere = shell.run_line(f"cd / && raftkv cluster start --dir {shell.directory}/raftkv.cluster")
    assert elsewhere.returncode == 0, elsewhere.stderr
    assert requires_login(shell, port)

    assert shell.run_line(f"raftkv auth disable --endpoints=127.0.0.1:{port} --user=root:secret").returncode == 0
    (shell.directory / "raftkv.cluster/root-password.path").unlink()
    shell.cluster("restart", "m1")
    assert not requires_login(shell, port)
    shell.cluster("stop")


@pytest.mark.slow
@pytest.mark.parametrize(
    "asked", [{"ETCD_ROOT_PASSWORD": "secret"}, {"RAFTKV_DEFAULTS": "--initial-root-password-file=password"}], ids=str
)
def test_a_running_cluster_gets_a_password_with_a_restart(shell: Shell, asked: dict[str, str]) -> None:
    (shell.directory / "password").write_text("secret")
    port = free_port(PORTS)
    assert "--user root" not in shell.cluster("start", f"--base-port={port}")
    assert "missing" in shell.cluster("restart", "m1", code=1, ETCD_ROOT_PASSWORD_FILE="missing")
    failure = shell.cluster("start", code=1, **asked)
    assert shell.run_line(failure.partition("Restart one: ")[2], **asked).returncode == 0
    assert requires_login(shell, port)
    assert "secret" not in failure + shell.logs()
    shell.cluster("start", **asked)
    shell.cluster("stop")


@pytest.mark.parametrize(
    ("variable", "value", "reason"),
    [
        ("ETCD_ROOT_PASSWORD", " ", "it is blank"),
        ("RAFTKV_ROOT_PASSWORD_FILE", "missing", "missing, or not a regular file"),
        ("ETCD_INITIAL_ROOT_PASSWORD_FILE", "empty", "its first line is empty"),
    ],
)
def test_an_unusable_password_creates_no_cluster(shell: Shell, variable: str, value: str, reason: str) -> None:
    (shell.directory / "empty").touch()
    assert reason in shell.cluster("start", f"--base-port={free_port(PORTS)}", code=1, **{variable: value})
    assert not (shell.directory / "raftkv.cluster").exists()

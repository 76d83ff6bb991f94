"""Starts the machines of machine.sh, and runs commands in them. Knows nothing of Kubernetes."""

import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.support.waiting import wait_until

WAIT_TIMEOUT_S = 600
"""For steps that take a minute on an idle machine."""
_SCRIPT = Path(__file__).with_name("machine.sh")


class Machine:
    def __init__(self, number, directory, logs):
        self.name = f"node{number}"
        self.address = f"10.0.0.{number}"
        self.root = directory / "root"
        self.logs = logs
        self._exec = [_SCRIPT, "exec", directory, "bash", "-euo", "pipefail", "-c"]

    def attempt(self, script, stdin=subprocess.DEVNULL):
        """Runs a shell script. It and its output are appended to commands.log."""
        with (self.logs / "commands.log").open("a") as log:
            print(f"$ {script}", file=log, flush=True)
            done = subprocess.run(
                [*self._exec, script], stdin=stdin, capture_output=True, text=True, timeout=3 * WAIT_TIMEOUT_S
            )
            print(done.stdout[-5000:], done.stderr[-5000:], f"[exit {done.returncode}]", sep="", file=log)
        return done

    def run(self, script, stdin=subprocess.DEVNULL):
        """The output of a script that must succeed."""
        done = self.attempt(script, stdin)
        assert done.returncode == 0, f"on {self.name}:\n{script}\n{done.stdout[-2000:]}{done.stderr[-2000:]}"
        return done.stdout.strip()

    def wait_for(self, script):
        """Repeats a script until it succeeds."""
        with_backoff = f"({script}) || {{ sleep 2; exit 1; }}"
        wait_until(f"on {self.name}: {script}", lambda: self.attempt(with_backoff).returncode == 0, WAIT_TIMEOUT_S)

    def start(self, name, script):
        """Runs a script until the machine stops, with its output in NAME.log."""
        self.write(f"/root/{name}.sh", script)
        self.run(f"setsid --fork bash /root/{name}.sh >/var/log/{name}.log 2>&1")

    def path(self, inside):
        """A file of the machine, as seen from outside."""
        return self.root / inside.lstrip("/")

    def write(self, inside, text):
        self.path(inside).parent.mkdir(parents=True, exist_ok=True)
        self.path(inside).write_text(text)


class Lab:
    """Machines on one switch. Nothing of them outlives `close` but their /var/log, in `logs`."""

    def __init__(self, rootfs, logs):
        self._rootfs = rootfs
        self._logs = logs
        shutil.rmtree(logs, ignore_errors=True)
        self._directory = Path(tempfile.mkdtemp(prefix="raftkv-kubeadm-", dir="/var/tmp"))
        self._held = []
        self._switch = self._hold(_SCRIPT, "switch")

    def close(self):
        for process in self._held:
            process.stdin.close()
        for process in self._held:
            process.wait()
        self._directory.rmdir()

    def machine(self, number):
        directory, logs = self._directory / str(number), self._logs / f"node{number}"
        logs.mkdir(parents=True)
        self._hold("unshare", "--net", _SCRIPT, "run", directory, number, self._switch.pid, self._rootfs, logs)
        return Machine(number, directory, logs)

    def _hold(self, *command):
        # In its own session, so that Ctrl-C does not interrupt its clean-up.
        process = subprocess.Popen(
            list(map(str, command)), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True
        )
        self._held.append(process)
        assert process.stdout.readline() == "up\n", f"{_SCRIPT.name} failed: see above"
        return process

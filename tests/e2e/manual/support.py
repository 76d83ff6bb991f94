"""The manual's machines db1, db2, ... as processes on loopback, and a runner for the commands that it prints.

Commands run on a terminal, because a pipe gets other output than a reader sees. Addresses, ports, directories and ids
are translated. `systemctl` is imitated: it starts and stops `raftkv serve` with the machine's settings.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
import time

from bench.harness.ports import free_port
from raftkv.system.launcher.command import SERVE, clean_environment
from raftkv.system.launcher.process import Process
from raftkv.testing._reaper import reaper
from tests.support import manual
from tests.support.elections import STABLE_LEADER
from tests.support.endpoints import client_of
from tests.support.processes import START_S
from tests.support.terminal import on_terminal
from tests.support.waiting import wait_until

FOUNDERS = ("db1", "db2", "db3")
_ID = r'\b[0-9a-f]{11,20}\b|(?<="revision":)\d+'
"""What a reader copies from one command's output into the next command."""
_TABLE_RULE = "─+|-{3,}"
"""Its length depends on the addresses and ids in the table."""
_PROGRESS_BAR = re.compile(r"\x1b\[\?25l.*?\x1b\[\?25h", re.DOTALL)
"""The cursor is hidden while one is drawn."""
_CONTROL = re.compile(r"\x1b\[[\d;]*[A-Za-z]|\r")
_RAFTKV = (sys.executable, "-m", "raftkv")
_READS = re.compile(r"raftkv (\S+ )?(status|get|du|list|verify|endpoint hashkv)\b")
_TRY_AGAIN = re.compile("unhealthy cluster|in sync with leader|database space exceeded")
_RETRY_S = 0.5
"""Each attempt costs a process."""
_DATA_DIR = "/var/lib/raftkv"
_TLS_DIR = "/etc/raftkv/tls"


def section(page, heading=None):
    """Returns a page of docs/operations, or one section of it."""
    return manual.section(f"docs/operations/{page}", heading)


def steps(page, heading=None):
    """Returns the commands of a section, each with its output."""
    return manual.examples(section(page, heading))


def settings_in(text):
    """Returns the variables that the lines of a text set."""
    return dict(re.findall(r"(?m)^ *(ETCD_\w+)=(.*)$", text))


def _founder_settings(name):
    """Returns the settings of the systemd example, with this member's name and addresses."""
    example = settings_in(manual.section("deploy/systemd/raftkv.env.example"))
    urls = {key: value.replace("10.0.0.1", f"10.0.0.{name[-1]}") for key, value in example.items() if "URLS" in key}
    return example | urls | {"ETCD_NAME": name}


def _without_ids(line):
    """Returns the other words of a line. A short id is padded with spaces."""
    return tuple(re.sub(_ID, "", line).split())


class Machines:
    """The machines of one test, and the shell of its reader."""

    def __init__(self, directory):
        self.directory = directory
        self.settings = {name: _founder_settings(name) for name in FOUNDERS}
        """The file /etc/raftkv/raftkv.env of each machine, with the addresses of the manual."""
        self.processes = {}
        self.exported = {}
        """The variables that the reader has set, with real addresses."""
        self._ports = {port: str(free_port()) for port in ("2379", "2380", "2381", "2390", "3679", "3680")}
        self._ids = {}
        """The real id for each one that the manual has shown."""
        export = steps("members.md")[0]
        self.endpoints = self._real(export.command.removeprefix("export ETCDCTL_ENDPOINTS="))
        reaper.add(str(directory))

    def close(self):
        for process in self.processes.values():
            process.kill()
            print(process.describe())
        shutil.rmtree(self.directory)
        reaper.remove(str(self.directory))

    def client(self):
        return client_of(self.endpoints.split(","), START_S)

    def data_dir(self, name):
        return self.directory / name

    def tls_dir(self, name):
        return self.directory / f"{name}-tls"

    def start(self, name):
        """Starts a member as its unit would, without waiting for it."""
        # Each machine has a localhost of its own.
        localhost = f"127.0.2.{name[-1]}"
        settings = {
            key: self._real(value).replace("127.0.0.1", localhost).replace(_TLS_DIR, str(self.tls_dir(name)))
            for key, value in self.settings[name].items()
        }
        self._spawn(name, [*SERVE, STABLE_LEADER, f"--data-dir={self.data_dir(name)}"], settings)

    def start_cluster(self):
        for name in FOUNDERS:
            self.start(name)
        self.wait_serving(*FOUNDERS)

    def wait_serving(self, *names):
        for name in names:
            self.wait_logged(name, "ready to serve client requests")

    def wait_logged(self, name, text):
        process = self.processes[name]
        process.wait_ready(lambda: text in process.log_text())

    def lose(self, name):
        """Kills a member, and empties its data directory."""
        self.processes[name].kill()
        shutil.rmtree(self.data_dir(name))
        self.data_dir(name).mkdir()

    def follow(self, *examples, on="db1", varying=None):
        """Runs each command on the machines that its comment names, and asserts that it prints what the page shows."""
        for example in examples:
            names = re.findall(r"db\d", example.command.partition("# on ")[2]) or [on]
            if example.command.startswith("systemctl"):
                self._systemctl(example.command.split(), names)
            elif example.command.startswith("raftkv"):
                self._raftkv(example, *names, varying)
            elif example.command.startswith("export"):
                self.exported |= dict(word.split("=", 1) for word in self._words(example.command, on)[1:])
            elif example.command.startswith(("for ", "cat ")):
                script = example.command.replace("scp -q", "cp -f").replace(f":{_TLS_DIR}", "-tls")
                subprocess.run(("bash", "-ec", script), check=True, cwd=self.directory)
            else:
                for name in names:
                    subprocess.run(self._words(example.command, name), check=True)

    def in_background(self, name, command):
        """Starts a raftkv command that keeps running, and returns its process."""
        arguments = self._words(command.removesuffix("&"), name)[1:]
        return self._spawn(name, [*_RAFTKV, *arguments], {"ETCDCTL_ENDPOINTS": self.endpoints})

    def output_of(self, name):
        """Returns what a process has printed so far, with the addresses of the manual."""
        return self._as_in_manual(self.processes[name].log_text(), name)

    def shows(self, example, printed, varying=None):
        """Whether the page shows this output, apart from ids and the pattern `varying`."""
        return example.shows(printed, "|".join(filter(None, (_ID, _TABLE_RULE, varying))))

    def _spawn(self, name, command, variables):
        process = Process(name, self.directory / f"{name}.log", cwd=self.directory, new_session=False)
        self.processes[name] = process
        process.spawn(command, clean_environment() | variables)
        return process

    def _systemctl(self, words, names):
        if words[1] == "stop":
            for name in names:
                self.processes[name].stop(START_S)
            return
        if words[1] == "restart":
            for name in names:
                self.processes[name].stop(START_S)
                self.start(name)
                self.wait_serving(name)
            return
        assert words[1] == "start" or words[1:3] == ["enable", "--now"]
        for name in names:
            self.start(name)
        if "--no-block" not in words:
            self.wait_serving(*names)

    def _raftkv(self, example, name, varying):
        """Runs a command. It is repeated only if it reads, or is rejected for a reason that passes with time."""
        is_read = _READS.match(example.command)
        command = [*_RAFTKV, *self._words(example.command, name)[1:]]
        environ = clean_environment() | {"ETCDCTL_ENDPOINTS": self.endpoints} | self.exported
        # Advice names the program by its whole path unless it is installed.
        environ["PATH"] = f"{os.path.dirname(sys.executable)}:{environ['PATH']}"
        if not is_read and "--command-timeout" not in example.command:
            environ["ETCDCTL_COMMAND_TIMEOUT"] = f"{START_S:g}s"

        def prints_its_output():
            seen = on_terminal(command, columns=200, environ=environ, timeout_s=START_S)
            printed = self._as_in_manual(_CONTROL.sub("", _PROGRESS_BAR.sub("", seen.text)), name)
            print(f"$ {example.command}\n{printed}")
            if self.shows(example, printed, varying):
                self._learn_ids(example.output, printed)
                return True
            assert is_read or _TRY_AGAIN.search(printed), f"{example.command} printed:\n{printed}"
            time.sleep(_RETRY_S)
            return False

        wait_until(f"{example.command} prints:\n{example.output}", prints_its_output, START_S)

    def _learn_ids(self, shown, printed):
        """Pairs the ids of lines that are otherwise equal."""
        printed_ids = {_without_ids(line): re.findall(_ID, line) for line in printed.splitlines()}
        for line in shown.splitlines():
            real_ids = printed_ids.get(_without_ids(line), ())
            self._ids.update(zip(re.findall(_ID, line), real_ids, strict=False))

    def _with_real_ids(self, text):
        return re.sub(r"(?<= )\w+(?!\S)", lambda word: self._ids.get(word[0], word[0]), text)

    def _words(self, command, name):
        """Returns the arguments with which a command of the manual runs on a machine."""
        command = self._real(self._with_real_ids(command))
        command = command.replace(" /backup/", f" {self.directory}/backup/")
        command = command.replace(_DATA_DIR, str(self.data_dir(name))).replace(_TLS_DIR, str(self.tls_dir(name)))
        command = command.replace("chgrp -R raftkv", f"chgrp -R {os.getgid()}")
        command = command.replace("-o raftkv -g raftkv", f"-o {os.getuid()} -g {os.getgid()}")
        return shlex.split(command.replace("\\\n", ""), comments=True)

    def _real(self, text):
        """Replaces the addresses of the manual by those on loopback."""
        return re.sub(r"(?<=:)\d{4}\b", lambda port: self._ports[port[0]], text.replace("10.0.0.", "127.0.1."))

    def _as_in_manual(self, text, name):
        for shown, real in self._ports.items():
            text = re.sub(rf":{real}\b", f":{shown}", text)
        return text.replace("127.0.1.", "10.0.0.").replace(str(self.data_dir(name)), _DATA_DIR)

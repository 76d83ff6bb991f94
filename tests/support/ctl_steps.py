"""The steps of etcdctl scenarios, and a runner that records a normalised transcript for one server.

`tests.support.comparison` runs a scenario on two servers and compares the transcripts.

Commands and stdin may contain {base} (the revision at the start), {+n} and {-n} (relative to it), {member} (hex),
{endpoint}, {dir} (a scratch directory) and any name saved by an earlier step.
"""

import os
import re
import selectors
import shlex
import signal
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any, Final

import grpc
from google.protobuf import text_format
from google.protobuf.message import Message

from raftkv.pb import rpc_pb2
from tests.support.etcd_tools import Tool
from tests.support.grpc_calls import Calls
from tests.support.normalise import Normaliser
from tests.support.patience import PATIENCE_S
from tests.support.processes import clean_environment

_COMMAND_TIMEOUT_S: Final = 60.0
_PLACEHOLDER: Final = re.compile(r"\{(\w+|[+-]\d+)\}")


@dataclass(frozen=True, slots=True)
class Ctl:
    """Run etcdctl to completion. Compared: stdout, stderr, exit code."""

    command: str
    stdin: bytes = b""
    save: tuple[str, str] | None = None
    """Name, and a pattern whose first group in stdout becomes {name} for later steps."""
    decode: type[Message] | None = None
    """`-w protobuf`: stdout is this message, compared as text."""
    unordered_stderr: bool = False
    """The tool logs from several goroutines: lines are compared sorted."""


@dataclass(frozen=True, slots=True)
class Start:
    """Start etcdctl in the background as the scenario's job; later steps wait for it and stop it."""

    command: str
    job: str = "job"


@dataclass(frozen=True, slots=True)
class Until:
    """Wait until the job's output has `count` matches of a pattern (multi-line mode)."""

    pattern: str
    count: int = 1
    job: str = "job"


@dataclass(frozen=True, slots=True)
class Type:
    """Write to the job's stdin."""

    text: str
    job: str = "job"


@dataclass(frozen=True, slots=True)
class Interrupt:
    """Send SIGINT to the job and compare all that it wrote, or its first lines, with its exit code."""

    job: str = "job"
    keep_lines: int | None = None
    """For a job that keeps writing periodically until the signal arrives."""
    stdout_only: bool = False
    """For a job whose goroutines may or may not log that they were cancelled before the process exits."""


@dataclass(frozen=True, slots=True)
class Exits:
    """Wait for the job to exit, and compare its output and exit code."""

    job: str = "job"


@dataclass(frozen=True, slots=True)
class Poll:
    """Rerun etcdctl until stdout matches. Only the fact that it matched is compared."""

    command: str
    pattern: str


@dataclass(frozen=True, slots=True)
class Rpc:
    """A unary call that etcdctl cannot make. Compared: status code and text, or the response."""

    method: str
    """Service and method, e.g. "KV.Txn"."""
    request: Message | Callable[["ScenarioRunner"], Message]
    """The request, or a function that builds it from this server's ids."""


Step = Ctl | Start | Until | Type | Interrupt | Exits | Poll | Rpc


@dataclass(frozen=True, slots=True)
class Scenario:
    """A list of steps with a name. Both servers start at the same revision with no keys, leases or alarms."""

    name: str
    steps: tuple[Step, ...]
    fresh: bool = False
    """Needs servers of its own with an empty history (hashes, never-compacted stores)."""
    flags: tuple[str, ...] = ()
    """Server flags; imply servers of its own."""
    tools: tuple[str, ...] = ("3.5.1", "3.4")
    """Releases of etcdctl that have all the flags used."""


class Job:
    """An etcdctl in the background; its output is read while the scenario waits for something in it."""

    def __init__(self, argv: list[str], directory: Path) -> None:
        self._process = subprocess.Popen(
            argv,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            cwd=directory,
            env=tool_environment(),
        )
        self.stdout = bytearray()
        self.stderr = bytearray()
        self._selector = selectors.DefaultSelector()
        for pipe, buffer in ((self._process.stdout, self.stdout), (self._process.stderr, self.stderr)):
            assert pipe is not None
            os.set_blocking(pipe.fileno(), False)
            self._selector.register(pipe, selectors.EVENT_READ, buffer)

    def write(self, text: str) -> None:
        stdin = self._stdin()
        stdin.write(text.encode())
        stdin.flush()

    def read_until(self, pattern: str, count: int) -> bool:
        """Whether stdout reached `count` matches before the timeout or the job's exit."""
        wanted = re.compile(pattern.encode(), re.MULTILINE)
        deadline = time.monotonic() + PATIENCE_S
        while len(wanted.findall(self.stdout)) < count:
            if not self._read_some(deadline):
                return False
        return True

    def interrupt(self) -> int:
        if self._process.poll() is None:
            self._process.send_signal(signal.SIGINT)
        return self.wait_end()

    def wait_end(self) -> int:
        """Exit code (negative: signal). A job that does not end in time is killed, which shows as -9."""
        deadline = time.monotonic() + PATIENCE_S
        while self._read_some(deadline):
            pass
        if self._selector.get_map():
            self._process.kill()
        code = self._process.wait()
        self.close()
        return code

    def close(self) -> None:
        if self._process.poll() is None:
            self._process.kill()
            self._process.wait()
        self._selector.close()
        for pipe in (self._process.stdin, self._process.stdout, self._process.stderr):
            if pipe is not None:
                pipe.close()

    def _stdin(self) -> IO[bytes]:
        assert self._process.stdin is not None
        return self._process.stdin

    def _read_some(self, deadline: float) -> bool:
        """Read the available output. Returns False once both pipes are closed or the deadline has passed."""
        left_s = deadline - time.monotonic()
        if left_s <= 0 or not self._selector.get_map():
            return False
        for key, _events in self._selector.select(left_s):
            chunk = os.read(key.fd, 65536)
            if chunk:
                key.data.extend(chunk)
            else:
                self._selector.unregister(key.fileobj)
        return True


def tool_environment() -> dict[str, str]:
    return {**clean_environment(), "ETCDCTL_API": "3"}


class ScenarioRunner:
    """Runs a scenario against one server with one etcdctl."""

    def __init__(self, endpoint: str, peer_url: str, calls: Calls, tool: Tool, directory: Path) -> None:
        self.calls = calls
        self.transcript: list[str] = []
        self.timed_out: list[str] = []
        """The waits that timed out. On the real etcd this means that the scenario is wrong."""
        self._tool = tool
        self._endpoint = endpoint
        self._directory = directory
        self._jobs: dict[str, Job] = {}
        header = calls.KV.Range(rpc_pb2.RangeRequest(key=b"\0", count_only=True), timeout=PATIENCE_S).header
        self.member_id: int = header.member_id
        self._base: int = header.revision
        self._saved = {"member": f"{header.member_id:x}", "endpoint": endpoint, "dir": str(directory)}
        self._normaliser = Normaliser(
            {
                str(header.member_id): "<member>",
                f"{header.member_id:x}": "<member>",
                str(header.cluster_id): "<cluster>",
                f"{header.cluster_id:x}": "<cluster>",
                endpoint: "<endpoint>",
                peer_url: "<peer-url>",
                str(directory): "<dir>",
            }
        )

    def run(self, scenario: Scenario) -> None:
        try:
            for step in scenario.steps:
                _HANDLERS[type(step)](self, step)
        finally:
            for job in self._jobs.values():
                job.close()

    def revision(self, offset: int) -> int:
        """The revision `offset` writes after the scenario's start."""
        return self._base + offset

    def on_ctl(self, step: Ctl) -> None:
        done = self._run(step.command, self._fill_bytes(step.stdin))
        stdout = done.stdout.decode(errors="backslashreplace")
        stderr = done.stderr.decode(errors="backslashreplace")
        if step.save is not None:
            name, pattern = step.save
            match = re.search(pattern, stdout)
            self._saved[name] = match[1] if match else "nothing-saved"
        if step.decode is not None and done.returncode == 0:
            stdout = message_text(step.decode.FromString(done.stdout))
        if step.unordered_stderr:
            stderr = "\n".join(sorted(stderr.splitlines()))
        self._record(f"$ etcdctl {step.command}", stdout, stderr, done.returncode)

    def on_start(self, step: Start) -> None:
        self._jobs[step.job] = Job(self._argv(step.command), self._directory)
        self.transcript.append(f"$ etcdctl {step.command} &")

    def on_until(self, step: Until) -> None:
        job = self._jobs[step.job]
        if not job.read_until(self._fill(step.pattern), step.count):
            self._miss(f"{step.pattern!r} x {step.count} in the job's output", bytes(job.stdout + job.stderr))

    def on_type(self, step: Type) -> None:
        self._jobs[step.job].write(self._fill(step.text))

    def on_interrupt(self, step: Interrupt) -> None:
        job = self._jobs[step.job]
        code = job.interrupt()
        if step.stdout_only:
            job.stderr.clear()
        self._record_job("interrupted job", job, code, step.keep_lines)

    def on_exits(self, step: Exits) -> None:
        job = self._jobs[step.job]
        self._record_job("exited job", job, job.wait_end(), None)

    def on_poll(self, step: Poll) -> None:
        wanted = re.compile(self._fill(step.pattern).encode(), re.MULTILINE)
        deadline = time.monotonic() + PATIENCE_S
        while True:
            stdout = self._run(step.command, b"").stdout
            if wanted.search(stdout):
                self.transcript.append(f"$ etcdctl {step.command} # until {step.pattern!r}")
                return
            if time.monotonic() > deadline:
                self._miss(f"{step.pattern!r} from etcdctl {step.command}", stdout)
                return
            time.sleep(0.1)

    def on_rpc(self, step: Rpc) -> None:
        service, method = step.method.split(".")
        request = step.request(self) if callable(step.request) else step.request
        try:
            response = getattr(getattr(self.calls, service), method)(request, timeout=PATIENCE_S)
        except grpc.RpcError as failure:
            error: Any = failure  # grpcio's error object is also the call object
            self._record(f"> {step.method}", "", f"{error.code()}: {error.details()}", 1)
        else:
            self._record(f"> {step.method}", message_text(response), "", 0)

    def _argv(self, command: str) -> list[str]:
        words = [self._fill(word) for word in shlex.split(command)]
        return [str(self._tool.path), f"--endpoints={self._endpoint}", *words]

    def _run(self, command: str, stdin: bytes) -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(
            self._argv(command),
            input=stdin,
            capture_output=True,
            cwd=self._directory,
            env=tool_environment(),
            timeout=_COMMAND_TIMEOUT_S,
            check=False,
        )

    def _fill(self, text: str) -> str:
        def replace(match: re.Match[str]) -> str:
            name = match[1]
            if name == "base":
                return str(self._base)
            if name[0] in "+-":
                return str(self.revision(int(name)))
            return self._saved[name]

        return _PLACEHOLDER.sub(replace, text)

    def _fill_bytes(self, data: bytes) -> bytes:
        return self._fill(data.decode("latin-1")).encode("latin-1") if b"{" in data else data

    def _record(self, title: str, stdout: str, stderr: str, code: int) -> None:
        self._normaliser.learn_leases(stdout)
        self.transcript.append(title)
        self.transcript += [f"  {line}" for line in self._normaliser.text(stdout).splitlines()]
        self.transcript += [f"  ! {line}" for line in self._normaliser.text(stderr).splitlines()]
        self.transcript.append(f"  = {code}")

    def _record_job(self, title: str, job: Job, code: int, keep_lines: int | None) -> None:
        stdout = job.stdout.decode(errors="backslashreplace")
        if keep_lines is not None:
            stdout = "\n".join(stdout.splitlines()[:keep_lines])
        self._record(title, stdout, job.stderr.decode(errors="backslashreplace"), code)

    def _miss(self, what: str, seen: bytes) -> None:
        text = f"timed out waiting for {what}; output: {seen.decode(errors='backslashreplace')}"
        self.timed_out.append(text)
        self.transcript += self._normaliser.text(text).splitlines()


_HANDLERS: Final[dict[type, Callable[[ScenarioRunner, Any], None]]] = {
    Ctl: ScenarioRunner.on_ctl,
    Start: ScenarioRunner.on_start,
    Until: ScenarioRunner.on_until,
    Type: ScenarioRunner.on_type,
    Interrupt: ScenarioRunner.on_interrupt,
    Exits: ScenarioRunner.on_exits,
    Poll: ScenarioRunner.on_poll,
    Rpc: ScenarioRunner.on_rpc,
}


def message_text(message: Message) -> str:
    """Protobuf text of a response without the Raft term. Ids in it are for the Normaliser."""
    copy = type(message)()
    copy.CopyFrom(message)
    if "header" in copy.DESCRIPTOR.fields_by_name and copy.HasField("header"):
        copy.header.raft_term = 0
    return text_format.MessageToString(copy)

"""`raftkv watch` with its key from the environment, and `watch -i`, where a bad line does not stop other watches."""

import json
import subprocess
import sys
from collections.abc import Iterator
from typing import IO

import pytest

from tests.support.cli import Run, run_cli
from tests.support.patience import PATIENCE_S
from tests.support.processes import Server, clean_environment

KEY, END = "ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"


@pytest.mark.parametrize(("variables", "seen"), [({KEY: "env/b"}, "env/b"), ({KEY: "env/", END: "env/b"}, "env/a")])
def test_key_may_come_from_the_environment(run: Run, member: Server, variables: dict[str, str], seen: str) -> None:
    """As for etcdctl. The command fails, which ends the watch."""
    first = json.loads(run("put", "env/a", "1", "-o", "json").stdout)["revision"]
    run("put", "env/b", "1")
    environ = {"ETCDCTL_ENDPOINTS": member.endpoint, **variables}
    done = run_cli(("watch", f"--rev={first}", "--", "false"), environ=environ)
    assert done.stdout.decode() == f"PUT\n{seen}\n1\n"
    assert done.stderr.startswith(b"raftkv: false failed with exit code 1")


@pytest.mark.parametrize(
    ("words", "variables", "message"),
    [
        (["a"], {KEY: "b"}, "the key 'a' is given, and ETCDCTL_WATCH_KEY names another one"),
        ([], {END: "b"}, "ETCDCTL_WATCH_RANGE_END is set without ETCDCTL_WATCH_KEY"),
    ],
)
def test_conflicting_watch_variables_are_rejected(
    run: Run, member: Server, words: list[str], variables: dict[str, str], message: str
) -> None:
    run("put", "a", "1")  # if the watch starts anyway, it exits at its first event
    environ = {"ETCDCTL_ENDPOINTS": member.endpoint, **variables}
    done = run_cli(["watch", *words, "--rev=1", "--", "false"], environ=environ)
    assert (done.returncode, done.stdout) == (128, b"")
    assert done.stderr.decode().startswith(f"raftkv: {message}")


class InteractiveWatch:
    def __init__(self, stdin: IO[bytes] | None, stdout: IO[bytes] | None) -> None:
        assert stdin is not None
        assert stdout is not None
        self._stdin, self._stdout = stdin, stdout

    def send(self, line: bytes) -> bytes:
        """Returns the next line of output."""
        return self.lines(line, 1)[0]

    def lines(self, line: bytes, count: int) -> list[bytes]:
        self._stdin.write(line + b"\n")
        self._stdin.flush()
        return [self._stdout.readline() for _ in range(count)]


@pytest.fixture
def flags() -> tuple[str, ...]:
    return ()


@pytest.fixture
def watch(member: Server, flags: tuple[str, ...]) -> Iterator[InteractiveWatch]:
    environ = clean_environment() | {"ETCDCTL_ENDPOINTS": member.endpoint, "PYTHONIOENCODING": "utf-8:strict"}
    argv = (sys.executable, "-m", "raftkv", "watch", "-i", *flags)
    with subprocess.Popen(
        argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=environ
    ) as process:
        try:
            yield InteractiveWatch(process.stdin, process.stdout)
            assert process.communicate(timeout=PATIENCE_S)[0].endswith(b"raftkv: stdin was closed\n")
            assert process.returncode == 3
        finally:
            process.kill()


def test_a_line_without_a_key(watch: InteractiveWatch) -> None:
    assert watch.send(b"watch") == b"raftkv: watch needs a key, or the start and end of a range\n"
    assert watch.send(b"foo") == b"raftkv: 'foo' is not a command. Use watch or progress\n"


@pytest.mark.parametrize("line", [b"watch a --prefx", b"watch a --rev", b"watch a --rev x", b"watch a --"])
def test_a_line_with_wrong_flags(run: Run, line: bytes) -> None:
    """As in etcdctl, where the same errors on the command line have a different exit code."""
    assert run("watch", "-i", stdin=line + b"\n").returncode == 128


def test_a_key_that_is_not_utf_8(run: Run, watch: InteractiveWatch) -> None:
    revision = json.loads(run("put", "k\udcff", "v", "-o", "json").stdout)["revision"]
    assert watch.send(b"watch k\xff --rev %d" % revision) == b"PUT\n"


def test_each_line_is_one_watch(run: Run, watch: InteractiveWatch) -> None:
    """A second one would not be read, and the member would keep all changes for it."""
    revision = json.loads(run("put", "one", "1", "-o", "json").stdout)["revision"]
    assert watch.send(b"watch one --rev %d" % revision) == b"PUT\n"
    assert json.loads(run("watchers", "-o", "json").stdout)["count"] == 1


def test_a_command_does_not_read_what_is_typed(run: Run, watch: InteractiveWatch) -> None:
    revision = json.loads(run("put", "k", "1", "-o", "json").stdout)["revision"]
    order = b"watch k --rev %d -- readlink /proc/self/fd/0" % revision
    assert watch.lines(order, 4) == [b"PUT\n", b"k\n", b"1\n", b"/dev/null\n"]


def test_watch_canceled_by_the_server(run: Run, watch: InteractiveWatch) -> None:
    run("put", "a", "1")
    run("put", "a", "2")
    run("compact", run("get", "a", "-w", "fields").stdout.split(b'"Revision" : ')[1].split()[0].decode())
    assert watch.send(b"watch a --rev 1").startswith(b"raftkv: watch is canceled by the server: ")


@pytest.mark.parametrize("flags", [("-o", "json")])
def test_progress_is_json_in_native_json(run: Run, watch: InteractiveWatch) -> None:
    revision = json.loads(run("put", "b", "1", "-o", "json").stdout)["revision"]
    first = json.loads(watch.send(b"watch b --rev %d" % revision))
    assert [event["kv"]["key"] for event in first["events"]] == ["b"]
    progress = json.loads(watch.send(b"progress"))
    assert progress["events"] == []
    assert progress["revision"] >= revision


def test_closed_or_full_output_stops_the_command(run: Run, member: Server) -> None:
    """The command exits even though stdin is still open."""
    order = b"watch k --rev %d\n" % json.loads(run("put", "k", "1", "-o", "json").stdout)["revision"]
    argv = (sys.executable, "-m", "raftkv", "watch", "-i")
    environ = clean_environment() | {"ETCDCTL_ENDPOINTS": member.endpoint}
    with open("/dev/full", "wb") as full:
        for output, code, message in ((subprocess.PIPE, 0, b""), (full, 1, b"No space left on device")):
            with subprocess.Popen(
                argv, stdin=subprocess.PIPE, stdout=output, stderr=subprocess.PIPE, env=environ
            ) as process:
                assert process.stdin is not None
                assert process.stderr is not None
                process.stdin.write(order)
                process.stdin.flush()
                if process.stdout is not None:
                    assert process.stdout.readline() == b"PUT\n"
                    process.stdout.close()
                    process.stdin.write(order)
                    process.stdin.flush()
                try:
                    assert process.wait(PATIENCE_S) == code
                finally:
                    process.kill()
                errors = process.stderr.read()
                assert message in errors
                assert b"Traceback" not in errors


def test_output_error_during_exit_is_ignored() -> None:
    program = """
import threading, time
from raftkv.cli.framework.signals import propagating_thread_errors, start_thread

has_ended = threading.Event()

def write():
    has_ended.wait()
    raise BrokenPipeError

with propagating_thread_errors():
    start_thread(write)
has_ended.set()
time.sleep(0.3)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")

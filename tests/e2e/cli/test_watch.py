"""`raftkv watch`, with what to watch from the environment; and `watch -i`, where one line that goes wrong does not end
the other watches."""

import json
import subprocess
import sys
from collections.abc import Iterator
from typing import IO

import pytest

from tests.support.forked_cli import ForkedCli, Run
from tests.support.processes import Server, clean_environment

KEY, END = "ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"


@pytest.mark.parametrize(("variables", "seen"), [({KEY: "env/b"}, "env/b"), ({KEY: "env/", END: "env/b"}, "env/a")])
def test_the_environment_may_say_what_to_watch(
    cli: ForkedCli, run: Run, member: Server, variables: dict[str, str], seen: str
) -> None:
    """As for etcdctl. The command fails, which ends the watch."""
    first = json.loads(run("put", "env/a", "1", "-o", "json").stdout)["revision"]
    run("put", "env/b", "1")
    environ = {"ETCDCTL_ENDPOINTS": member.endpoint, **variables}
    done = cli.run(("watch", f"--rev={first}", "--", "false"), environ=environ)
    assert done.stdout.decode() == f"PUT\n{seen}\n1\n"
    assert done.stderr.startswith(b"raftkv: false has failed with exit code 1")


@pytest.mark.parametrize(
    ("words", "variables", "message"),
    [
        (["a"], {KEY: "b"}, "the key 'a' is given, and ETCDCTL_WATCH_KEY names another one"),
        ([], {END: "b"}, "ETCDCTL_WATCH_RANGE_END is set without ETCDCTL_WATCH_KEY"),
    ],
)
def test_an_environment_that_leaves_it_open_what_to_watch(
    cli: ForkedCli, run: Run, member: Server, words: list[str], variables: dict[str, str], message: str
) -> None:
    run("put", "a", "1")  # a watch that begins all the same ends with its first change
    environ = {"ETCDCTL_ENDPOINTS": member.endpoint, **variables}
    done = cli.run(["watch", *words, "--rev=1", "--", "false"], environ=environ)
    assert (done.returncode, done.stdout) == (128, b"")
    assert done.stderr.decode().startswith(f"raftkv: {message}")


class Typist:
    def __init__(self, stdin: IO[bytes] | None, stdout: IO[bytes] | None) -> None:
        assert stdin is not None
        assert stdout is not None
        self._stdin, self._stdout = stdin, stdout

    def answer(self, line: bytes) -> bytes:
        """The next line that is printed."""
        return self.lines(line, 1)[0]

    def lines(self, line: bytes, count: int) -> list[bytes]:
        self._stdin.write(line + b"\n")
        self._stdin.flush()
        return [self._stdout.readline() for _ in range(count)]


@pytest.fixture
def flags() -> tuple[str, ...]:
    return ()


@pytest.fixture
def typist(member: Server, flags: tuple[str, ...]) -> Iterator[Typist]:
    environ = clean_environment() | {"ETCDCTL_ENDPOINTS": member.endpoint, "PYTHONIOENCODING": "utf-8:strict"}
    argv = (sys.executable, "-m", "raftkv", "watch", "-i", *flags)
    with subprocess.Popen(
        argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=environ
    ) as process:
        try:
            yield Typist(process.stdin, process.stdout)
            assert process.communicate(timeout=20)[0].endswith(b"raftkv: stdin has ended\n")
            assert process.returncode == 3
        finally:
            process.kill()


def test_a_line_without_a_key(typist: Typist) -> None:
    assert typist.answer(b"watch") == b"raftkv: watch needs a key, or the two ends of an interval\n"
    assert typist.answer(b"foo") == b"raftkv: 'foo' is no command. Write watch or progress\n"


@pytest.mark.parametrize("line", [b"watch a --prefx", b"watch a --rev", b"watch a --rev x", b"watch a --"])
def test_a_line_with_wrong_flags(run: Run, line: bytes) -> None:
    """As in etcdctl, which has another code for them in a command line."""
    assert run("watch", "-i", stdin=line + b"\n").returncode == 128


def test_a_key_that_is_not_utf_8(run: Run, typist: Typist) -> None:
    run("put", "k\udcff", "v")
    assert typist.answer(b"watch k\xff --rev 1") == b"PUT\n"


def test_each_line_is_one_watch(run: Run, typist: Typist) -> None:
    """A second one would not be read, and the member would keep all changes for it."""
    revision = json.loads(run("put", "one", "1", "-o", "json").stdout)["revision"]
    assert typist.answer(b"watch one --rev %d" % revision) == b"PUT\n"
    assert json.loads(run("watchers", "-o", "json").stdout)["count"] == 1


def test_a_command_does_not_read_what_is_typed(run: Run, typist: Typist) -> None:
    revision = json.loads(run("put", "k", "1", "-o", "json").stdout)["revision"]
    order = b"watch k --rev %d -- readlink /proc/self/fd/0" % revision
    assert typist.lines(order, 4) == [b"PUT\n", b"k\n", b"1\n", b"/dev/null\n"]


def test_a_watch_that_the_server_ends(run: Run, typist: Typist) -> None:
    run("put", "a", "1")
    run("put", "a", "2")
    run("compact", run("get", "a", "-w", "fields").stdout.split(b'"Revision" : ')[1].split()[0].decode())
    assert typist.answer(b"watch a --rev 1").startswith(b"raftkv: the server has ended the watch: ")


@pytest.mark.parametrize("flags", [("-o", "json")])
def test_progress_for_programs_is_json_too(run: Run, typist: Typist) -> None:
    revision = json.loads(run("put", "b", "1", "-o", "json").stdout)["revision"]
    first = json.loads(typist.answer(b"watch b --rev %d" % revision))
    assert [event["kv"]["key"] for event in first["events"]] == ["b"]
    progress = json.loads(typist.answer(b"progress"))
    assert progress["events"] == []
    assert progress["revision"] >= revision


def test_an_output_that_takes_no_more(run: Run, member: Server) -> None:
    """It ends the command, although stdin goes on."""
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
                    assert process.wait(20) == code
                finally:
                    process.kill()
                said = process.stderr.read()
                assert message in said
                assert b"Traceback" not in said


def test_an_output_that_takes_no_more_when_the_command_is_ending() -> None:
    program = """
import threading, time
from raftkv.cli.framework.signals import failing_together, start_beside

has_ended = threading.Event()

def write():
    has_ended.wait()
    raise BrokenPipeError

with failing_together():
    start_beside(write)
has_ended.set()
time.sleep(0.3)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")

"""The examples of docs/guide/cli.md, run verbatim against a new member."""

from __future__ import annotations

import re
import signal
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from tests.support.cli import raftkv_script
from tests.support.processes import RAFTKV, Server, clean_environment

PAGE: Final = Path(__file__).parents[3] / "docs" / "guide" / "cli.md"


class Example(NamedTuple):
    command: str
    """Including its continuation lines, which start with `>`."""
    output: str


def examples() -> Iterator[Example]:
    for block in re.findall(r"```console\n(.*?)```", PAGE.read_text(), re.DOTALL):
        for example in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            first, *rest = example.splitlines(keepends=True)
            more = [line for line in rest if line.startswith(">")]
            typed = "".join((first, *(line[1:].removeprefix(" ") for line in more)))
            yield Example(typed, "".join(rest[len(more) :]))


def _run(command: str, is_interrupted: bool, length: int, environ: Mapping[str, str]) -> str:
    """The output. If `is_interrupted`, it sends SIGINT after `length` characters."""
    argv = ("bash", "-c", f"exec {command}" if is_interrupted else command)
    with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=environ) as process:
        assert process.stdout is not None
        if not is_interrupted:
            return process.stdout.read()
        shown = process.stdout.read(length)
        process.send_signal(signal.SIGINT)
        return f"{shown}{process.stdout.read()}^C\n"


def test_examples(tmp_path: Path) -> None:
    raftkv_script(tmp_path)
    server = Server(RAFTKV, tmp_path / "member")
    server.start()
    environ = clean_environment()
    environ |= {"PATH": f"{tmp_path}:{environ['PATH']}", "ETCDCTL_ENDPOINTS": server.endpoint}
    try:
        shown = list(examples())
        for command, output in shown:
            assert _run(command, output.endswith("^C\n"), len(output) - 3, environ) == output, command
    finally:
        server.stop()
    assert len(shown) > 10

"""The examples of docs/guide/cli.md, run verbatim against a new member."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from tests.support.cli import raftkv_script
from tests.support.processes import RAFTKV, Server, clean_environment

PAGE: Final = Path(__file__).parents[3] / "docs" / "guide" / "cli.md"


def examples() -> Iterator[tuple[str, str]]:
    """Yields each command and its output."""
    for block in re.findall(r"```console\n(.*?)```", PAGE.read_text(), re.DOTALL):
        for example in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            command, _, output = example.partition("\n")
            yield command, output


def _run(command: str, environ: Mapping[str, str]) -> str:
    argv = ("bash", "-c", command)
    return subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=environ).stdout


def test_examples(tmp_path: Path) -> None:
    raftkv_script(tmp_path)
    server = Server(RAFTKV, tmp_path / "member")
    server.start()
    environ = clean_environment()
    environ |= {"PATH": f"{tmp_path}:{environ['PATH']}", "ETCDCTL_ENDPOINTS": server.endpoint}
    try:
        shown = list(examples())
        for command, output in shown:
            assert _run(command, environ) == output, command
    finally:
        server.stop()
    assert len(shown) > 5

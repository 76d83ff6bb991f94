"""Runs many raftkv commands fast: one process loads the modules, and forks for each command."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.support.processes import clean_environment

Run = Callable[..., subprocess.CompletedProcess[bytes]]
"""`run("put", "k", stdin=b"v")`: a command for a certain member."""


class ForkedCli:
    """Use it in `with`. One command at a time."""

    def __enter__(self) -> ForkedCli:
        self._process = subprocess.Popen(
            (sys.executable, __file__), stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=_environment(), text=True
        )
        return self

    def __exit__(self, *_exception: object) -> None:
        self._process.kill()  # the end of its input may never come: a process that a test has forked has the pipe too
        self._process.communicate()

    def run(
        self, argv: Sequence[str], stdin: bytes = b"", cwd: Path | None = None, environ: Mapping[str, str] | None = None
    ) -> subprocess.CompletedProcess[bytes]:
        with tempfile.TemporaryDirectory() as scratch:
            (Path(scratch) / "stdin").write_bytes(stdin)
            order = (scratch, cwd and str(cwd), dict(environ or {}), list(argv))
            assert self._process.stdin is not None
            assert self._process.stdout is not None
            self._process.stdin.write(f"{order!r}\n")
            self._process.stdin.flush()
            code = int(self._process.stdout.readline())
            stdout, stderr = ((Path(scratch) / name).read_bytes() for name in ("stdout", "stderr"))
            return subprocess.CompletedProcess(argv, code, stdout, stderr)


def raftkv_script(directory: Path) -> Path:
    """`directory/raftkv`: the command as one file, for the PATH of a shell."""
    script = directory / "raftkv"
    script.write_text(f'#!/bin/sh\nexec {sys.executable} -m raftkv "$@"\n')
    script.chmod(0o755)
    return script


def _environment() -> dict[str, str]:
    return {**clean_environment(), "PYTHONPATH": os.pathsep.join(sys.path)}


# --- in the other process ---------------------------------------------------------------------------------------------


def _serve() -> None:
    import ast

    from raftkv.cli.commands import keys, leases, maintenance, members, txn, users, watch  # noqa: F401  # loaded once
    from raftkv.cli.main import run

    for line in sys.stdin:
        order = ast.literal_eval(line)
        child = os.fork()
        if not child:
            _run(run, *order)
        _, status = os.waitpid(child, 0)
        print(os.waitstatus_to_exitcode(status), flush=True)


def _run(run: Any, scratch: str, cwd: str | None, environ: dict[str, str], argv: list[str]) -> None:
    """As a new process would: it never returns."""
    for number, name, flags in (
        (0, "stdin", os.O_RDONLY),
        (1, "stdout", os.O_WRONLY | os.O_CREAT),
        (2, "stderr", os.O_WRONLY | os.O_CREAT),
    ):
        opened = os.open(f"{scratch}/{name}", flags)
        os.dup2(opened, number)
        os.close(opened)
    sys.stdin = open(0, closefd=False, errors="surrogateescape")  # noqa: SIM115
    os.environ.update(environ)
    if cwd is not None:
        os.chdir(cwd)
    code = 1
    try:
        code = run(argv)
    except BaseException:
        import traceback

        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)


if __name__ == "__main__":
    _serve()

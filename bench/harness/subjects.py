"""The subjects of a comparison, which are server programs with a name, and the options that choose them."""

from __future__ import annotations

import argparse
import re
import shlex
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final, TypeVar

from bench import etcd
from bench.harness.disk import DEFAULT_ROOT
from bench.harness.errors import BenchError
from bench.harness.servers import REPOSITORY, Program, clean_environment
from bench.revision import commit_of
from raftkv.system.launcher.command import SERVE

T = TypeVar("T")

ETCD, PURE, COMPILED, CONTROL = BUILT_IN = ("etcd", "pure", "compiled", "control")
"""The control is a second etcd: its ratios to the first show the error of the method."""
_ASSIGNMENT: Final = re.compile(r"([A-Za-z_]\w*)=(.*)", re.DOTALL)
_NAME: Final = re.compile(r"\w[\w.+-]*")
_PROBE: Final = """
from raftkv.version import RAFTKV_VERSION
from raftkv.system.compiled import IS_COMPILED
print(RAFTKV_VERSION, "compiled" if IS_COMPILED else "pure")
"""


def add_options(parser: argparse.ArgumentParser, default: Sequence[str] = (ETCD, COMPILED)) -> None:
    parser.add_argument(
        "--subjects",
        default=",".join(default),
        metavar="NAMES",
        help=f"any of {', '.join(BUILT_IN)} and the names given to --subject, or ''. {CONTROL} is a second etcd."
        " Ratios are to the first; default %(default)s",
    )
    parser.add_argument(
        "--subject",
        action="append",
        default=[],
        metavar="NAME=WHAT",
        help="one more subject: a directory that contains the package raftkv, or a command that takes etcd's flags."
        " Either may be preceded by VARIABLE=value and followed by flags. May be repeated",
    )
    parser.add_argument("--etcd", type=Path, metavar="BINARY", help=f"default: {etcd.VERSION}, built by Go")
    parser.add_argument("--data-root", type=Path, default=DEFAULT_ROOT, metavar="DIR", help="default %(default)s")


def chosen(arguments: argparse.Namespace) -> list[Program]:
    """Builds the subjects where that is needed. Raises BenchError."""
    defined = dict(map(_definition, arguments.subject))
    names = dict.fromkeys([*filter(None, arguments.subjects.split(",")), *defined])
    if unknown := [name for name in names if name not in (*BUILT_IN, *defined)]:
        raise BenchError(f"unknown subject {unknown[0]!r}: choose from {', '.join(BUILT_IN)}, or add it with --subject")
    if not names:
        raise BenchError("no subject is chosen")
    return [_defined(name, defined[name]) if name in defined else _built_in(name, arguments.etcd) for name in names]


def rotated(subjects: Sequence[T], round_number: int) -> list[T]:
    """The order of a round. Each round starts with the next subject, so that no position favours one."""
    first = round_number % len(subjects)
    return [*subjects[first:], *subjects[:first]]


def _definition(text: str) -> tuple[str, str]:
    name, _, what = text.partition("=")
    if not _NAME.fullmatch(name) or not what:
        raise BenchError(f"--subject {text!r} is not NAME=DIRECTORY or NAME=COMMAND")
    return name, what


def _built_in(name: str, etcd_binary: Path | None) -> Program:
    if name in (ETCD, CONTROL):
        return etcd.etcd_program(etcd_binary)._replace(name=name)
    if name == PURE:
        return _from_sources(name, REPOSITORY, {}, ())
    if subprocess.run([REPOSITORY / "deploy/package/compile.sh", "build"], check=False).returncode != 0:
        raise BenchError("raftkv could not be compiled; --subjects etcd,pure runs without that")
    return _from_sources(name, REPOSITORY / "build/compiled", {}, ())


def _defined(name: str, what: str) -> Program:
    try:
        words = shlex.split(what)
    except ValueError as error:
        raise BenchError(f"subject {name}: {error}") from None
    environment = {}
    while words and (assignment := _ASSIGNMENT.fullmatch(words[0])):
        environment[assignment[1]] = assignment[2]
        del words[0]
    if not words:
        raise BenchError(f"subject {name} has no directory or command")
    if (directory := Path(words[0]).expanduser()).is_dir():
        program = _from_sources(name, directory.resolve(), environment, words[1:])
        return program._replace(remark=what)
    return Program(name, "unknown version", tuple(words), what, environment)


def _from_sources(name: str, directory: Path, environment: dict[str, str], flags: Sequence[str]) -> Program:
    # Without this check Python would silently fall back to the installed raftkv.
    if not (directory / "raftkv/__main__.py").exists():
        raise BenchError(f"subject {name}: {directory} does not contain the package raftkv")
    environment = {**environment, "PYTHONPATH": str(directory), "PYTHONSAFEPATH": "1"}
    # Write bytecode, as pip does. Otherwise, where PYTHONDONTWRITEBYTECODE is set, every start would compile it again.
    subprocess.run([sys.executable, "-m", "compileall", "-q", directory / "raftkv"], check=False)
    probe = subprocess.run(
        [sys.executable, "-c", _PROBE],
        env={**clean_environment(), **environment},
        capture_output=True,
        text=True,
        check=False,
    )
    if probe.returncode != 0:
        raise BenchError(f"subject {name} cannot be imported:\n{probe.stderr}")
    release, kind = probe.stdout.split()
    version = f"{'+'.join(filter(None, (release, commit_of(directory))))} ({kind})"
    return Program(name, version, (*SERVE, *flags), environment=environment)

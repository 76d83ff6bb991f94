"""`raftkv version`: the versions of the etcd API, of raftkv and of Python."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from raftkv.cli.framework.program import EXIT_OK, program_name
from raftkv.system.compiled import IS_COMPILED
from raftkv.version import CLUSTER_VERSION, ETCD_VERSION, RAFTKV_VERSION

if TYPE_CHECKING:
    from raftkv.cli.arguments import Parser

_GO_ARCH: Final[Mapping[str, str]] = {"x86_64": "amd64", "aarch64": "arm64", "AMD64": "amd64"}
"""Name of the processor architecture -> the one that etcd prints."""


def make_parser() -> Parser:
    # Here, because a server prints its version too.
    from raftkv.cli.arguments import Parser
    from raftkv.cli.framework.connection import GLOBAL_FLAGS

    parser = Parser(
        prog=f"{program_name()} version",
        description="Prints the etcd version whose API is served, the versions of raftkv and Python, and whether "
        "raftkv is compiled.",
    )
    parser.add_argument("-o", "--output", choices=("text", "json"), default="text", help="output format (text)")
    parser.ignore(GLOBAL_FLAGS, switches_take_values=True)  # scripts for etcdctl give these to every command
    return parser


def usage() -> str:
    return make_parser().format_help()


def run(argv: Sequence[str]) -> int:
    arguments = make_parser().read(argv)
    if arguments is not None:
        sys.stdout.write(as_json() if arguments.output == "json" else as_text())
    return EXIT_OK


def _arch() -> str:
    machine = os.uname().machine
    return _GO_ARCH.get(machine, machine)


def _python_version() -> str:
    return sys.version.partition(" ")[0]


def as_text() -> str:
    """The first line is exactly that of etcd, or of the tool whose name the program has: scripts parse it."""
    if program_name() in ("etcdctl", "etcdutl"):
        return f"{program_name()} version: {ETCD_VERSION}\nAPI version: {CLUSTER_VERSION.rpartition('.')[0]}\n"
    if program_name() == "etcd":
        return (
            f"etcd Version: {ETCD_VERSION}\n"
            f"Git SHA: raftkv-{RAFTKV_VERSION}\n"
            f"Go Version: none (Python {_python_version()}{', compiled' if IS_COMPILED else ''})\n"
            f"Go OS/Arch: {sys.platform}/{_arch()}\n"
        )
    return (
        f"etcd Version: {ETCD_VERSION}\n"
        f"raftkv Version: {RAFTKV_VERSION}\n"
        f"Python Version: {_python_version()}\n"
        f"OS/Arch: {sys.platform}/{_arch()}\n"
        f"Compiled: {'yes' if IS_COMPILED else 'no'}\n"
    )


def as_json() -> str:
    versions = {
        "etcd": ETCD_VERSION,
        "raftkv": RAFTKV_VERSION,
        "python": _python_version(),
        "os": sys.platform,
        "arch": _arch(),
        "compiled": IS_COMPILED,
    }
    return json.dumps(versions) + "\n"

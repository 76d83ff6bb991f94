"""`raftkv version`: the versions of the etcd API, of raftkv and of Python."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from raftkv.cli.framework.program import program_name
from raftkv.cli.output.stdio import write_stdout
from raftkv.system.compiled import IS_COMPILED
from raftkv.version import CLUSTER_VERSION, ETCD_VERSION, RAFTKV_VERSION

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

_GO_ARCH: Final[Mapping[str, str]] = {"x86_64": "amd64", "aarch64": "arm64", "AMD64": "amd64"}
"""The kernel's name of a CPU architecture -> Go's."""


def run(session: Session) -> None:
    write_stdout(as_json() if session.flag("output") == "json" else as_text())


def _arch() -> str:
    machine = os.uname().machine
    return _GO_ARCH.get(machine, machine)


def _python_version() -> str:
    return sys.version.partition(" ")[0]


def as_text() -> str:
    """Scripts parse the first line, so it is exactly that of etcd, etcdctl or etcdutl."""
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

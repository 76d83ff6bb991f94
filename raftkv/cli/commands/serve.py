"""`raftkv serve`: reads the configuration, sets up the log and runs the server."""

from __future__ import annotations

import importlib.util
import logging
import os
import resource
import sys
from collections.abc import Callable, Sequence
from typing import Final

from raftkv.cli.commands import version
from raftkv.cli.commands.serve_flags import serve_help
from raftkv.cli.framework.program import EXIT_OK
from raftkv.config.bootstrap import verify_bootstrap
from raftkv.config.flags import read_flags
from raftkv.config.loader import load_from
from raftkv.config.model import Config
from raftkv.errors import StartError
from raftkv.observability.logging import setup
from raftkv.system.compiled import IS_COMPILED
from raftkv.version import ETCD_VERSION, RAFTKV_VERSION

_log: Final = logging.getLogger(__name__)

OPEN_FILES: Final = 65536
"""Files and connections that a member asks the system for, as in deploy/systemd/raftkv.service."""


def usage() -> str:
    return serve_help()


def run(argv: Sequence[str], defaults: Sequence[str] = ()) -> int:
    """Blocks until the member has stopped. Returns the exit code. Raises StartError if it cannot start.

    `defaults`: flags that yield to everything the user sets.
    """
    line = read_flags(argv)
    if line.help or line.version:
        line.inputs.problems.raise_any()
        sys.stdout.write(usage() if line.help else version.as_text())
        return EXIT_OK
    config = load_from(line, os.environ, defaults=defaults)
    handlers = setup.setup(config.log)
    try:
        return _start(config)
    except Exception as failure:
        if "stderr" not in config.log.outputs:  # there the command line says it
            _log.critical("raftkv ends with an error", extra={"kv": {"reason": str(failure) or repr(failure)}})
        raise
    finally:
        setup.teardown(handlers)


def _start(config: Config) -> int:
    versions = {"raftkv": RAFTKV_VERSION, "compiled": IS_COMPILED, "etcd": ETCD_VERSION, "pid": os.getpid()}
    _log.info("raftkv starts", extra={"kv": versions})
    _log.info("settings given", extra={"kv": {"settings": dict(config.given)}})
    for notice in config.notices:
        _log.warning(notice.text, extra={"kv": notice.fields})
    if not config.has_data():
        verify_bootstrap(config)
    if config.rpc_server == "grpcio" and importlib.util.find_spec("grpc") is None:
        raise StartError("--rpc-server=grpcio needs the grpcio library", "Install it with: pip install grpcio")
    _allow_open_files()
    return _load_node()(config)


def _allow_open_files() -> None:
    """Most systems allow a process 1024 open files, and more if it asks. Clients could use them all up, and then the
    log could not open its next file, which ends the member."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < min(hard, OPEN_FILES):
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, OPEN_FILES), hard))


def _load_node() -> Callable[[Config], int]:
    """The server's entry point. Imported late: --help must not load a server."""
    try:
        from raftkv.daemon import run as run_node
    except ImportError as why:
        raise StartError(f"cannot load the server: {why}", "Install raftkv again, with its dependencies.") from why
    return run_node

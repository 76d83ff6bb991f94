"""`raftkv serve`: loads the configuration, sets up logging and runs the server."""

from __future__ import annotations

import importlib.util
import json
import logging
import os
import resource
import shlex
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftkv.cli.commands import version
from raftkv.cli.commands.tables.local import SERVE
from raftkv.cli.framework.command import Command
from raftkv.cli.framework.help import command_help
from raftkv.cli.framework.program import EXIT_OK
from raftkv.cli.output.stdio import write_stderr, write_stdout
from raftkv.config.bootstrap import verify_bootstrap
from raftkv.config.effective import effective_settings
from raftkv.config.flags import read_flags
from raftkv.config.inputs import Inputs
from raftkv.config.loader import build_config, gather_inputs
from raftkv.config.model import Config
from raftkv.config.root_password import password_variables
from raftkv.errors import StartError, require_64_bits
from raftkv.observability.logging import setup
from raftkv.system.compiled import IS_COMPILED
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import exists, is_file
from raftkv.system.reexec import Restart, inherited_descriptors, reexec
from raftkv.version import ETCD_VERSION, RAFTKV_VERSION

_log: Final = logging.getLogger(__name__)

OPEN_FILES: Final = 65536
"""The limit on file descriptors that a member requests, as in deploy/systemd/raftkv.service."""


def run(argv: Sequence[str], command: Command = SERVE, defaults: Sequence[str] = ()) -> int:
    """Blocks until the member stops, and returns the exit code. Raises StartError if it cannot start.

    `command`: for the help. `defaults`: flags with the lowest precedence.
    """
    line = read_flags(argv)
    if line.help or line.version:
        line.inputs.problems.raise_any()
        write_stdout(command_help(command, command.name) if line.help else version.as_text())
        return EXIT_OK
    require_64_bits()
    inputs = gather_inputs(line, os.environ, defaults)
    config = build_config(inputs)
    if line.print_config:
        _check_before_start(config)
        if config.root_password is not None:  # only a start can tell whether it is needed
            config.root_password.read()
        _print_config(inputs, config, line.print_config)
        return EXIT_OK
    inherited = inherited_descriptors()
    hidden_from_children = {name: os.environ.pop(name) for name in password_variables(os.environ)}
    try:
        return _start_with_logs(config)
    except Restart:
        file = inputs.values.get("config-file")
        if file is not None and not is_file(Path(file.value)):  # a pipe would be empty, which means all defaults
            text = f"this member must restart to repair its data, but --config-file {file.value} cannot be read again"
            raise StartError(text, "Start it again") from None
        os.environ.update(hidden_from_children)
        reexec(inherited)


def _start_with_logs(config: Config) -> int:
    handlers = setup.setup(config.log)
    try:
        return _start(config)
    except Restart:
        raise
    except Exception as failure:
        if "stderr" not in config.log.outputs:  # `main` prints it to stderr
            _log.critical("raftkv exited with an error", extra={"kv": {"reason": str(failure) or repr(failure)}})
        raise
    finally:
        setup.teardown(handlers)


def _start(config: Config) -> int:
    versions = {"raftkv": RAFTKV_VERSION, "compiled": IS_COMPILED, "etcd": ETCD_VERSION, "pid": os.getpid()}
    member = {
        "name": config.name,
        "data-dir": config.data_dir,
        "snapshot-count": config.snapshot_count,
        "snapshot-catchup-entries": config.snapshot_catchup_entries,
    }
    _log.info("starting raftkv", extra={"kv": versions | member})
    _log.info("configured settings", extra={"kv": {"settings": dict(config.given)}})
    for notice in config.notices:
        _log.warning(notice.text, extra={"kv": notice.fields})
    _check_before_start(config)
    _raise_open_file_limit()
    return _load_node()(config)


def _check_before_start(config: Config) -> None:
    """Raises StartError."""
    if not config.has_data() and not exists(MemberPaths(config.data_dir).identity):  # a lost WAL can be repaired
        verify_bootstrap(config)
        if config.root_password is not None and config.initial_cluster_state == "new":
            config.root_password.read()
    if config.rpc_server == "grpcio" and importlib.util.find_spec("grpc") is None:
        raise StartError("--rpc-server=grpcio needs the grpcio library", "Install it with: pip install grpcio")
    _require_fast_checksums()


def _require_fast_checksums() -> None:
    """Raises StartError if google-crc32c has fallen back to Python, as it does where pip finds no wheel of it."""
    with suppress(ImportError):  # `_load_node` reports that
        import google_crc32c

        if google_crc32c.implementation == "python":
            raise StartError(
                "google-crc32c is installed without its C extension, so a write of 1 MB would block this member for "
                "seconds, and cause elections",
                "Install a C compiler, Python's headers and Google's crc32c library (Alpine: apk add build-base "
                "python3-dev crc32c-dev). Then run: "
                f"{shlex.quote(sys.executable)} -m pip install --force-reinstall --no-cache-dir google-crc32c",
            )


def _print_config(inputs: Inputs, config: Config, format_: str) -> None:
    for notice in config.notices:
        fields = " ".join(f"{name}={json.dumps(value, default=str)}" for name, value in notice.fields.items())
        write_stderr(f"raftkv: warning: {notice.text}: {fields}\n")
    settings = effective_settings(inputs, config)
    if format_ == "json":
        write_stdout(json.dumps({name: each._asdict() for name, each in settings.items()}, indent=2) + "\n")
        return
    rows = [("SETTING", "SOURCE", "VALUE")]
    rows += [(name, f"{each.source} {each.origin}".strip(), each.value) for name, each in settings.items()]
    name_width, source_width = (max(len(row[column]) for row in rows) for column in (0, 1))
    for name, source, value in rows:
        write_stdout(f"{name:<{name_width}}  {source:<{source_width}}  {value}".rstrip() + "\n")


def _raise_open_file_limit() -> None:
    """The soft limit is usually 1024. Client connections could exhaust it, and a member that cannot open its next WAL
    segment must stop."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < min(hard, OPEN_FILES):
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, OPEN_FILES), hard))


def _load_node() -> Callable[[Config], int]:
    """The server's entry point. Imported lazily, so that --help and --print-config stay fast."""
    try:
        from raftkv.daemon import run as run_node
    except ImportError as why:
        raise StartError(f"cannot load the server: {why}", "Reinstall raftkv with its dependencies.") from why
    return run_node

"""Operations on a whole store: count it, compact it, start it, save and restore it with its own tools."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from bench import pods
from bench.etcd import etcd_tool
from bench.harness.errors import LoadError
from bench.harness.servers import REPOSITORY, Program, Server, clean_environment
from raftkv.client import Client, EtcdError
from raftkv.pb import rpc_pb2
from raftkv.system.launcher.process import Process

CALL_LIMIT_S: Final = 3600.0
START_LIMIT_S: Final = 1200.0
READ_LIMIT_S: Final = 10.0
RETRY_S: Final = 0.002
"""The resolution of the measured start time."""


def count_objects(server: Server) -> int:
    """Raises LoadError."""
    with _connect(server) as client:
        return client.count(prefix=pods.PREFIX)


def delete_namespaces(server: Server, first: int, end: int) -> None:
    """Deletes them in one request. Raises LoadError."""
    request = rpc_pb2.DeleteRangeRequest(key=pods.key(first), range_end=pods.key(end))
    with _connect(server) as client:
        client.call("etcdserverpb.KV/DeleteRange", request, rpc_pb2.DeleteRangeResponse)


def compact(server: Server) -> None:
    """Returns when all old revisions are deleted, tombstones included. Raises LoadError."""
    with _connect(server) as client:
        client.put("compacted", "")
        client.compact(client.maintenance.status().header.revision, physical=True)


def defragment(server: Server) -> None:
    """Raises LoadError."""
    with _connect(server) as client:
        client.maintenance.defragment()


def start_and_read(server: Server) -> None:
    """Starts the member, and returns when it serves a linearizable read. Raises LoadError, ServerError."""
    # Without `require_leader`, a member that has no leader yet responds as soon as it has one.
    with Client(server.url, timeout=READ_LIMIT_S, require_leader=False) as client:
        give_up_s = time.monotonic() + START_LIMIT_S
        server.start()
        while time.monotonic() < give_up_s:
            try:
                found = client.range(pods.key(0), keys_only=True)
            except EtcdError:
                server.check_running()
                time.sleep(RETRY_S)
                continue
            if not found:
                raise LoadError("an acknowledged key is missing")
            return
    raise LoadError(f"the server does not serve after {START_LIMIT_S:g} s")


@contextmanager
def _connect(server: Server) -> Iterator[Client]:
    try:
        with Client(server.url, timeout=CALL_LIMIT_S) as client:
            yield client
    except EtcdError as failure:
        raise LoadError(str(failure)) from None


class BackupTool(NamedTuple):
    """The commands to save and restore a snapshot. They are followed by the file and the flags, which are the same in
    both programs."""

    save: tuple[str, ...]
    restore: tuple[str, ...]


def backup_tool(program: Program) -> BackupTool:
    """May build the tools of etcd first. Both save the file that etcdctl gets. Raises ServerError without tools."""
    if program.is_etcd:
        save, restore = (str(etcd_tool(program, name)) for name in ("etcdctl", "etcdutl"))
        return BackupTool((save, "snapshot", "save"), (restore, "snapshot", "restore"))
    own = (*command_line(program), "snapshot")
    return BackupTool((*own, "save", "--format=etcd"), (*own, "restore"))


def command_line(program: Program) -> tuple[str, ...]:
    """etcdctl, which may be built first, or the subject's `raftkv`. Raises LoadError, ServerError."""
    if program.is_etcd:
        return (str(etcd_tool(program, "etcdctl")),)
    if "serve" not in program.command:
        raise LoadError(f"cannot derive the command line of {program.name}: its command has no `serve`")
    return program.command[: program.command.index("serve")]


class Tool:
    """A command that runs once."""

    def __init__(self, words: Sequence[str], program: Program, log: Path) -> None:
        """The command gets the environment of `program`, and writes its output to `log`."""
        self._words: Final = words
        self._environment: Final = {**clean_environment(), **program.environment}
        self._process: Final = Process("the tool", log, cwd=REPOSITORY, error=LoadError, new_session=False)

    @property
    def pid(self) -> int:
        """0 before the start."""
        return self._process.pid

    def run(self) -> None:
        """Waits until the command exits. Raises LoadError if it fails."""
        self._process.spawn(self._words, self._environment)
        try:
            code = self._process.wait()
        finally:
            self._process.kill()
        if code != 0:
            raise self._process.failure(f"exited with code {code}")

"""A member whose log is no longer read: the pipe of stderr is full, as a container runtime or journald may leave it."""

from __future__ import annotations

import fcntl
import os
import signal
import subprocess
from pathlib import Path

from tests.support.endpoints import open_channel
from tests.support.member_client import MemberClient
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, START_S, Server, clean_environment
from tests.support.waiting import wait_until


def test_member_serves_and_stops_while_its_log_pipe_is_full(tmp_path: Path) -> None:
    server = Server(RAFTKV, tmp_path)
    reader, writer = os.pipe()
    with subprocess.Popen(server.command(), stderr=writer, stdout=writer, env=clean_environment()) as process:
        try:
            client = MemberClient(server.endpoint)
            wait_until("the member serves", client.status, START_S)
            _fill(writer)
            os.close(writer)
            client.put(b"a")
            with open_channel(server.endpoint, ()) as channel:  # this is worth a line
                channel.unary_unary("/etcdserverpb.Maintenance/Defragment")(b"", timeout=PATIENCE_S)
            client.put(b"b")
            client.close()
            process.send_signal(signal.SIGTERM)
            assert process.wait(PATIENCE_S) == 0
        finally:
            process.kill()
            os.close(reader)


def _fill(pipe: int) -> None:
    """Opens the pipe again: changing the shared file description would make the member's writes non-blocking too."""
    capacity = fcntl.fcntl(pipe, fcntl.F_GETPIPE_SZ)
    own = os.open(f"/proc/self/fd/{pipe}", os.O_WRONLY | os.O_NONBLOCK)
    try:
        for size in (4096, 1):
            try:
                for _ in range(capacity):
                    os.write(own, b"\n" * size)
            except BlockingIOError:
                pass
    finally:
        os.close(own)

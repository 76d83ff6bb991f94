"""A snapshot of a store in etcd's format, written by a child process.

Every revision passes through Python, which would hold the GIL of the member for seconds. So a child process reads the
data file concurrently with the member, and sends the snapshot through a pipe (`snapshot_pipe.py`).
"""

from __future__ import annotations

import fcntl
import os
import subprocess
from typing import TYPE_CHECKING, Final

from raftkv.storage.backend.snapshot.child_process import start_child, wait_for_child

if TYPE_CHECKING:
    from raftkv.storage.backend.snapshot.reader import SnapshotReader

FORMAT_KEY: Final = "raftkv-snapshot-format"
"""Metadata of a Snapshot call: which of these formats the client wants."""
ETCD_FORMAT: Final = "etcd"
RAFTKV_FORMAT: Final = "raftkv"
"""The data file as it is. It takes less time to create and to restore."""

PIPE_BYTES: Final = 1 << 20
"""How far the child can run ahead of the reader."""


class SnapshotProcess:
    """The child process. Read from `fd` to the end, or `kill` it; then call `finish`."""

    def __init__(self, copy: SnapshotReader) -> None:
        """Starts it, which may take a few milliseconds. `copy` pins the snapshot, so it must stay open to the end.
        Raises OSError."""
        # Imported here, because a member that starts needs none of it.
        from raftkv.state.etcdfiles.snapshot_child import write_snapshot

        self.fd, target = os.pipe2(os.O_CLOEXEC)
        try:
            try:
                fcntl.fcntl(target, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
            except PermissionError:
                pass  # a user's pipes may have a combined size limit; a smaller one works too
            fds = (copy.fileno(), target)
            self._child: subprocess.Popen[bytes] = start_child(write_snapshot, *map(str, fds), pass_fds=fds)
        except BaseException:
            os.close(self.fd)
            raise
        finally:
            os.close(target)

    def kill(self) -> None:
        """Does not wait for it to exit."""
        self._child.kill()

    def finish(self) -> None:
        """Runs in a worker thread. Waits for the child to exit, and raises its error: BackendError or OSError."""
        os.close(self.fd)
        wait_for_child("the snapshot", self._child)

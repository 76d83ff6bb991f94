"""A fake disk under the real `DiskSpace`."""

from raftkv.server.maintenance.disk_space import DiskSpace
from raftkv.storage.backend.errors import NoSpaceError


class Disk:
    """Acts as the backend, the WAL and Raft. A commit turns `open_bytes` into `committed_as` more bytes of the file."""

    def __init__(self):
        self.size_bytes = 1000
        self.open_bytes = 0
        self.is_writing = True
        self.free_bytes = 0
        self.disk_free_bytes = 1 << 30
        self.committed_as = 0
        self.commits = 0
        self.store_is_full = False
        self.wal_is_full = False
        """The result of the last attempt to allocate the next segment."""
        self.drops_appends = False
        self.rejects_snapshot = False
        self.is_leader = False
        self.reservations = 0
        self.space = DiskSpace(self, self, None, self, lambda: self.rejects_snapshot)
        self.space.check()

    def ensure_headroom(self, _extra_bytes):
        self.reservations += 1
        if self.store_is_full:
            raise NoSpaceError("full")

    def is_full(self, *, space_was_freed):
        return self.store_is_full if space_was_freed else self.wal_is_full

    @property
    def in_use_bytes(self):
        return self.size_bytes - self.free_bytes

    def commit(self):
        assert self.is_writing
        self.is_writing = False
        self.commits += 1
        self.size_bytes += self.committed_as
        self.open_bytes = self.committed_as = 0

"""Defragments the store of a stopped member."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from raftkv.server.bootstrap.data_dir import boot
from raftkv.storage.backend.backend import Backend
from raftkv.system.member_paths import MemberPaths
from raftkv.tools.snapshot.ownership import keeping_owner
from raftkv.tools.snapshot.save import stopped_member


def defragment_offline(data_dir: Path, wal_dir: Path | None) -> tuple[int, int]:
    """Returns the size of the store before and after.

    Raises StartError if the member could not start either, BackendError, WalError, OSError.
    """
    config = stopped_member(data_dir, wal_dir, "defragment")
    with keeping_owner(MemberPaths(config.data_dir).store, config.wal_dir), closing(boot(config)) as booted:
        return _defragment(booted.backend)


def _defragment(backend: Backend) -> tuple[int, int]:
    before_bytes = backend.size_bytes
    job = backend.begin_defragment()
    try:
        job.verify()
        job.run()
    except BaseException:
        backend.abandon_defragment(job)
        raise
    backend.finish_defragment(job)
    return before_bytes, backend.size_bytes

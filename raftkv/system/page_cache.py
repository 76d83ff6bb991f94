"""Drops a file from the kernel's page cache after a write to disk may have failed."""

from __future__ import annotations

import os


def drop_page_cache(descriptor: int) -> OSError | None:
    """Makes the kernel reread the file from disk. Blocks while dirty pages are written back.

    Call this before rewriting bytes whose first write may have failed. On ext4, a reserved block is marked as
    unwritten until a write to it succeeds. If a write fails and the same cached page is then written again, the data
    reaches the block but the mark stays, and after the next mount the block reads as zeros.

    Returns the error of an earlier write, if the kernel reports one. That write may have been long ago.
    """
    failure = None
    try:
        os.fsync(descriptor)
    except OSError as error:
        failure = error
    os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
    return failure

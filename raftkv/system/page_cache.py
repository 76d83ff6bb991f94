"""What the kernel keeps of files in memory, after a write to the disk may have failed."""

from __future__ import annotations

import os


def drop_page_cache(descriptor: int) -> OSError | None:
    """Make the kernel read the file from the disk again. Blocks while it writes what it can.

    Call this before writing bytes again whose first write may have failed. On ext4, a reserved block is marked as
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

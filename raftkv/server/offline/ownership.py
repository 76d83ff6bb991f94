"""Gives the files that a command has made beside those of a member to the member's user.

An operator often runs the command as root, and the member as another user, who could not open these files then.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from raftkv.paths import contents


@contextmanager
def keeping_owner(*directories: Path) -> Iterator[None]:
    """For new files in these directories. Each directory belongs to the user that the member runs as."""
    try:
        yield
    finally:
        if os.geteuid() == 0:  # others may not do it
            for directory in directories:
                with suppress(OSError):  # the next start says what is wrong
                    _give_to_owner(directory)


def _give_to_owner(directory: Path) -> None:
    owner = directory.stat()
    for path in contents(directory):
        if path.lstat().st_uid != owner.st_uid:
            os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


def give_to_owner_of(directory: Path, made: Iterable[Path]) -> None:
    """For new files and directories. A container may have taken the right to do this from root."""
    if os.geteuid() == 0:
        owner = directory.stat()
        for path in made:
            with suppress(OSError):  # the next start says what is wrong
                os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)

"""Gives the files that a command has made beside those of a member to the member's user.

An operator often runs the command as root, and the member as another user, who could not open these files then.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from raftkv.system.paths import contents


@contextmanager
def keeping_owner(own: Path, *others: Path) -> Iterator[None]:
    """For new files in these directories. The member has made `own`, so it shows which user the member runs as. The
    others may be volumes that belong to root."""
    model = own if os.path.isdir(own) else own.parent  # a lost store is made again, by root
    try:
        yield
    finally:
        if os.geteuid() == 0:  # others may not do it
            for directory in (own, *others):
                with suppress(OSError):  # the next start says what is wrong
                    _give_to(model.stat(), directory)


def _give_to(owner: os.stat_result, directory: Path) -> None:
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

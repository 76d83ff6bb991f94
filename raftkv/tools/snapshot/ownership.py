"""Makes the member's user the owner of the files that a command creates in its data directory.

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
    """For new files in these directories. The member created `own`, so it shows which user the member runs as. The
    others may be volumes that belong to root."""
    model = own if os.path.isdir(own) else own.parent  # a lost store is recreated by root
    try:
        yield
    finally:
        if os.geteuid() == 0:  # only root may chown
            for directory in (own, *others):
                with suppress(OSError):  # the next start reports the problem
                    _give_to(model.stat(), directory)


def _give_to(owner: os.stat_result, directory: Path) -> None:
    for path in contents(directory):
        if path.lstat().st_uid != owner.st_uid:
            os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


def give_to_owner_of(directory: Path, made: Iterable[Path]) -> None:
    """For new files and directories. In a container, root may lack the capability to do this."""
    if os.geteuid() == 0:
        owner = directory.stat()
        for path in made:
            with suppress(OSError):  # the next start reports the problem
                os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)

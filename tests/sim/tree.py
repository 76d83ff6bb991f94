"""The names of all files below a directory. After a change, only the affected directories are reread."""

from __future__ import annotations

import os
from pathlib import Path

Names = dict[str, int]
"""Path below the root -> inode; 0 for a directory."""


class Tree:
    def __init__(self, root: Path) -> None:
        self._root = str(root)
        self._listings: dict[str, Names] = {}
        """Directory -> its entries. The root is the empty path."""

    def scan(self, *changed: object) -> Names:
        """The current names. `changed`: paths that were created, renamed or removed. Without any, rereads all."""
        directories = {self._directory_of(path) for path in changed}
        if not directories or None in directories or not directories <= self._listings.keys():
            self._listings = {}
            self._read("")
        else:
            for directory in sorted(map(str, directories)):
                self._read(directory)
        return {path: inode for _, listing in sorted(self._listings.items()) for path, inode in listing.items()}

    def _directory_of(self, path: object) -> str | None:
        """None if the directory is unknown, as for a path that is relative to a descriptor."""
        above = os.path.dirname(os.fspath(path))
        if above == self._root:
            return ""
        return above[len(self._root) + 1 :] if above.startswith(f"{self._root}/") else None

    def _read(self, directory: str) -> None:
        before = self._listings.get(directory, {})
        listing = self._listings[directory] = {}
        with os.scandir(f"{self._root}/{directory}") as found:
            entries = sorted((each.name, 0 if each.is_dir(follow_symlinks=False) else each.inode()) for each in found)
        for name, inode in entries:
            path = f"{directory}/{name}" if directory else name
            listing[path] = inode
            if not inode and path not in before:
                self._read(path)
        for path, inode in before.items():
            if not inode and path not in listing:
                self._forget(path)

    def _forget(self, directory: str) -> None:
        for each in [each for each in self._listings if each == directory or each.startswith(f"{directory}/")]:
            del self._listings[each]

"""The archives of etcd's files, unpacked, and members of raftkv that were restored from them."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple
from zlib import crc32

import pytest

from raftkv.config import Config, load
from tests.support import archives
from tests.support.archives import StateDump, differences

ARCHIVES: Final = sorted(Path(__file__).parent.glob("etcd-*.tar.xz"))


class EtcdFiles(NamedTuple):
    """What make_etcd_archive.py has stored."""

    version: str
    snapshot: Path
    data_dir: Path
    """Of a killed etcd. Its database has the same as the snapshot, and its log much more."""
    answers: dict[str, StateDump]
    """What etcd answered: for "snapshot" and for "directory"."""


def unpack(archive: Path, directory: Path) -> EtcdFiles:
    answers = archives.unpack(archive, directory)
    version = archive.name.removeprefix("etcd-").removesuffix(".tar.xz")
    return EtcdFiles(version, directory / "snapshot.db", directory / "data", answers)


def copied(files: EtcdFiles, directory: Path) -> EtcdFiles:
    """For a test that changes them."""
    shutil.copytree(files.data_dir, directory / "data")
    shutil.copy(files.snapshot, directory / "snapshot.db")
    return files._replace(snapshot=directory / "snapshot.db", data_dir=directory / "data")


def changes(expected: StateDump, actual: StateDump, version: str) -> list[str]:
    """What has changed on the way from one member to another, of which one is an etcd of this version.

    Each has an id of its own, and etcd 3.5 does not show what the role root may do.
    """
    hidden = ("root",) if version.startswith("3.5") else ()

    def compared(answers: StateDump) -> StateDump:
        return answers | {"members": None, "roles": [role for role in answers["roles"] if role[0] not in hidden]}

    return differences(compared(expected), compared(actual))


def settings(data_dir: Path, *flags: str) -> Config:
    """Of a member to restore."""
    return load([f"--data-dir={data_dir}", *flags], {})


def digests(directory: Path) -> dict[str, int | None]:
    """Everything below it, and a checksum of each file."""
    paths = directory.rglob("*")
    return {str(path.relative_to(directory)): crc32(path.read_bytes()) if path.is_file() else None for path in paths}


@contextmanager
def crash_images(root: Path, target: Path) -> Iterator[list[Path]]:
    """Copies of `root` as a kill would leave it, one for each set of names that it has meanwhile."""
    images: list[Path] = []
    seen: set[frozenset[Path]] = set()

    def copying(function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **keywords: Any) -> Any:
            if (names := frozenset(root.rglob("*"))) not in seen:
                seen.add(names)
                images.append(target / str(len(images)))
                subprocess.run(["cp", "-a", "--sparse=always", root, images[-1]], check=True)
            return function(*arguments, **keywords)

        return call

    target.mkdir()
    with pytest.MonkeyPatch.context() as patch:
        for name in ("mkdir", "rmdir", "link", "unlink", "rename", "fsync"):
            patch.setattr(os, name, copying(getattr(os, name)))
        yield images

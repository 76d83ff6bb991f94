"""Helpers for the archives of etcd's files, and for raftkv members that are restored from them."""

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

from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.state.etcdfiles.recognition import DATABASE, is_converted
from raftkv.tools.snapshot.in_place import GUARD
from tests.support import archives
from tests.support.archives import StateDump, differences

ARCHIVES: Final = sorted(Path(__file__).parent.glob("etcd-*.tar.xz"))


class EtcdFiles(NamedTuple):
    """The contents of an archive written by make_etcd_archive.py."""

    version: str
    snapshot: Path
    data_dir: Path
    """From a killed etcd. Its database equals the snapshot, and its WAL contains much more."""
    dumps: dict[str, StateDump]
    """etcd's state dumps for "snapshot" and for "directory"."""


def unpack(archive: Path, directory: Path) -> EtcdFiles:
    dumps = archives.unpack(archive, directory)
    version = archive.name.removeprefix("etcd-").removesuffix(".tar.xz")
    return EtcdFiles(version, directory / "snapshot.db", directory / "data", dumps)


def copied(files: EtcdFiles, directory: Path) -> EtcdFiles:
    """A copy that a test may modify."""
    shutil.copytree(files.data_dir, directory / "data")
    shutil.copy(files.snapshot, directory / "snapshot.db")
    return files._replace(snapshot=directory / "snapshot.db", data_dir=directory / "data")


def changes(expected: StateDump, actual: StateDump, version: str) -> list[str]:
    """The differences between the state dumps of two members, one of which is an etcd of this version.

    Member ids are ignored, and so are the permissions of the root role, which etcd 3.5 does not show.
    """
    hidden = ("root",) if version.startswith("3.5") else ()

    def compared(dumps: StateDump) -> StateDump:
        return dumps | {"members": None, "roles": [role for role in dumps["roles"] if role[0] not in hidden]}

    return differences(compared(expected), compared(actual))


def settings(data_dir: Path, *flags: str) -> Config:
    """The configuration of a member to restore."""
    return load([f"--data-dir={data_dir}", *flags], {})


def digests(directory: Path) -> dict[str, int | None]:
    """All paths below the directory, with a checksum for each file."""
    paths = directory.rglob("*")
    return {str(path.relative_to(directory)): crc32(path.read_bytes()) if path.is_file() else None for path in paths}


@contextmanager
def crash_images(root: Path, target: Path) -> Iterator[list[Path]]:
    """Copies of `root` as a kill would leave it, one for each distinct set of file names during the block."""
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


def is_closed_to_etcd(data_dir: Path) -> bool:
    return is_converted(data_dir) or (data_dir / DATABASE).with_name(GUARD).is_dir()

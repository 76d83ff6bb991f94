"""A small file system, for tests of full disks."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest


@contextmanager
def small_file_system(directory: Path, size_mib: int, kind: str = "tmpfs") -> Iterator[Path]:
    """Mount a tmpfs or an ext4 on `directory`. Skips the test if mounting is not allowed."""
    if os.geteuid() != 0:
        pytest.skip(f"mounting a small {kind} needs root")
    source = ["-o", f"size={size_mib}m", "tmpfs"]
    if kind == "ext4":
        if not shutil.which("mkfs.ext4"):
            pytest.skip("mkfs.ext4 is not installed")
        image = str(directory / "image")  # the mount hides it
        subprocess.run(["mkfs.ext4", "-q", "-m0", image, f"{size_mib}M"], capture_output=True, check=True)
        source = ["-o", "loop", image]
    mounted = subprocess.run(["mount", "-t", kind, *source, directory], capture_output=True, text=True, check=False)
    if mounted.returncode != 0:
        pytest.skip(f"mounting a small {kind} is not allowed here: {mounted.stderr.strip()}")
    try:
        yield directory
    finally:
        subprocess.run(["umount", "--lazy", str(directory)], check=True)
        (directory / "image").unlink(missing_ok=True)

"""Runs a step of a restore in a container of the service whose volume it changes: `restore.py STEP STAMP`.

Nothing old is deleted: it moves to the directory `before-STAMP`.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

_NEW: Final = Path("restored")
_MEMBER_FLAGS: Final = ("name", "initial-advertise-peer-urls", "initial-cluster")


def prepare(stamp: str) -> None:
    """Creates the member's new data beside its old. The backup is on stdin, since this user may not read its file."""
    snapshot = Path("restored.db")
    clean(stamp)
    flags = [f"--{name}={os.environ['ETCD_' + name.upper().replace('-', '_')]}" for name in _MEMBER_FLAGS]
    flags.append(f"--initial-cluster-token=restored-{stamp}")
    try:
        with snapshot.open("wb") as file:
            shutil.copyfileobj(sys.stdin.buffer, file)
        command = ("raftkv", "snapshot", "restore", snapshot.name, f"--data-dir={_NEW}", *flags)
        subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    finally:
        snapshot.unlink(missing_ok=True)


def clean(_stamp: str) -> None:
    if _NEW.exists():
        shutil.rmtree(_NEW)


def swap(stamp: str) -> None:
    new = (_NEW / "member").resolve(strict=True)
    if Path("member").exists():
        Path(f"before-{stamp}").mkdir(exist_ok=True)
        Path("member").rename(f"before-{stamp}/member")
    new.rename("member")
    clean(stamp)


if __name__ == "__main__":
    steps = {each.__name__: each for each in (prepare, clean, swap)}
    os.umask(0o077)
    try:
        os.chdir(os.environ.get("ETCD_DATA_DIR") or ".")
        steps[sys.argv[1]](sys.argv[2])
    except subprocess.CalledProcessError as failure:  # raftkv has said why
        sys.exit(failure.returncode)
    except OSError as failure:
        sys.exit(f"restore: {failure}")

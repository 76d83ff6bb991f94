"""Archives of stored data directories, and the answers that belong to them.

An archive holds the directory `data` of one member and `answers.json`: what the member answered when `ask` of
`questions.py` had asked it. Later releases may ask more; what is in the file must come back the same.
"""

from __future__ import annotations

import io
import json
import tarfile
from pathlib import Path
from typing import Any

StateDump = dict[str, Any]
"""Question -> answer, of what JSON has: lists, numbers, texts. Messages are their bytes in base64."""


def unpack(archive: Path, directory: Path) -> StateDump:
    """Put the stored `data` into `directory`. The answers that belong to it.

    The store is as long as its map, 64 GiB, and almost all of it is a hole: tarfile leaves the hole.
    """
    with tarfile.open(archive) as stored:
        stored.extractall(directory, filter="data")
    answers: StateDump = json.loads((directory / "answers.json").read_text())
    return answers


def tar_of(snapshot: bytes) -> bytes:
    """An archive with this snapshot alone."""
    target = io.BytesIO()
    with tarfile.open(fileobj=target, mode="w") as archive:
        info = tarfile.TarInfo("snapshot.db")
        info.size = len(snapshot)
        archive.addfile(info, io.BytesIO(snapshot))
    return target.getvalue()


def differences(expected: StateDump, actual: StateDump) -> list[str]:
    """What was answered differently, each with the first difference."""
    found = []
    for question, response in expected.items():
        now = actual.get(question)
        if now == response:
            continue
        if isinstance(response, list) and isinstance(now, list):
            pairs = enumerate(zip(response, now, strict=False))
            where = next((f"[{at}]: {_short(a)} became {_short(b)}" for at, (a, b) in pairs if a != b), "")
            found.append(f"{question}, {len(response)} and {len(now)} items{where}")
        else:
            found.append(f"{question}: {_short(response)} became {_short(now)}")
    return found


def _short(response: Any) -> str:
    return repr(response)[:120]

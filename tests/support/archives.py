"""Archives of data directories, with the state that they must contain.

An archive holds one member's `data` directory and `dump.json`, the output of `state_dump.dump_state` for it. Later
releases may dump more, but must reproduce everything in the file.
"""

from __future__ import annotations

import io
import json
import tarfile
from pathlib import Path
from typing import Any

StateDump = dict[str, Any]
"""Query name -> its result as JSON values. Protobuf messages are base64-encoded."""


def extract(archive: tarfile.TarFile, directory: Path) -> None:
    """Newer Pythons warn without a filter, and Debian 12's 3.11.2 has none."""
    archive.extraction_filter = getattr(tarfile, "data_filter", None)
    archive.extractall(directory)


def unpack(archive: Path, directory: Path) -> StateDump:
    """Extract an archive into `directory` and return its state dump.

    The database file is as long as its 64 GiB map but sparse, and tarfile preserves the hole.
    """
    with tarfile.open(archive) as stored:
        extract(stored, directory)
    dump: StateDump = json.loads((directory / "answers.json").read_text())
    return dump


def tar_of(snapshot: bytes) -> bytes:
    """A tar archive that contains only this snapshot."""
    target = io.BytesIO()
    with tarfile.open(fileobj=target, mode="w") as archive:
        info = tarfile.TarInfo("snapshot.db")
        info.size = len(snapshot)
        archive.addfile(info, io.BytesIO(snapshot))
    return target.getvalue()


def differences(expected: StateDump, actual: StateDump) -> list[str]:
    """The queries whose results differ, each with its first difference."""
    found = []
    for query, response in expected.items():
        now = actual.get(query)
        if now == response:
            continue
        if isinstance(response, list) and isinstance(now, list):
            pairs = enumerate(zip(response, now, strict=False))
            where = next((f"[{at}]: {_short(a)} became {_short(b)}" for at, (a, b) in pairs if a != b), "")
            found.append(f"{query}, {len(response)} and {len(now)} items{where}")
        else:
            found.append(f"{query}: {_short(response)} became {_short(now)}")
    return found


def _short(response: Any) -> str:
    return repr(response)[:120]

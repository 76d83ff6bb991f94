"""Searches audit logs for the calls that changed a key (docs/operations/security.md, "Audit log").

A member runs the search in a subprocess, because it may take seconds.
"""

from __future__ import annotations

import asyncio
import base64
import gzip
import json
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from operator import attrgetter
from pathlib import Path
from typing import Any, Final, NamedTuple

from raftkv.observability.logging.files import backups_of
from raftkv.system.subprocesses import python_command

_GZIP: Final = b"\x1f\x8b"
_REVOKE: Final = "LeaseRevoke"


class Author(NamedTuple):
    """The client that changed a key, and the method that it called."""

    time: str
    method: str
    """Without its service, such as DeleteRange."""
    user: str
    """Empty without authentication."""
    certificate: str
    address: str

    def __str__(self) -> str:
        name = self.user or self.certificate
        return f"{name} ({self.address}) {self.method}" if name else f"{self.address} {self.method}"


_TIME: Final = attrgetter("time")
"""A no-op call reports the revision of the previous change, so the earliest call with a revision created it."""


class Search:
    """A search for the changes of one key. `bad_lines` counts lines that are not valid records."""

    def __init__(self, key: bytes, deleted: Mapping[int, bool]) -> None:
        """`deleted`: maps each revision of interest to whether it deleted the key."""
        self._key = key
        self._deleted = deleted
        numbers = "|".join(map(str, deleted)) or "none"
        self._hint = re.compile(rf'"revision": ?(?:{numbers})\b'.encode())
        self.bad_lines = 0
        self.found: dict[int, Author] = {}
        """By revision."""

    def read(self, file: str | Path) -> None:
        """Raises OSError and EOFError."""
        for record in self._records(file):
            revision = record["revision"]
            method = str(record.get("method", "")).rpartition("/")[2]
            # Revoking a lease deletes keys that the call does not name, and a truncated line omits some.
            has_unnamed_keys = record.get("truncated") or (method == _REVOKE and self._deleted[revision])
            if has_unnamed_keys or _contains_key(record.get("keys"), self._key):
                who = [str(record.get(field, "")) for field in ("user", "certificate", "address")]
                author = Author(str(record.get("time", "")), method, *who)
                self.found[revision] = min(self.found.get(revision, author), author, key=_TIME)

    def _records(self, file: str | Path) -> Iterator[dict[str, Any]]:
        """The records of successful calls with one of the wanted revisions."""
        with open(file, "rb") as plain:
            is_compressed = plain.read(2) == _GZIP
            plain.seek(0)
            for line in gzip.GzipFile(fileobj=plain) if is_compressed else plain:
                if line.strip() and not line.startswith(b"{"):
                    self.bad_lines += 1
                if self._hint.search(line) is None:
                    continue
                try:
                    record = json.loads(line)
                    is_wanted = record.get("result") == "OK" and record.get("revision") in self._deleted
                except (ValueError, AttributeError, TypeError, RecursionError):
                    self.bad_lines += 1
                    continue
                if is_wanted:
                    yield record


def _contains_key(keys: Any, key: bytes) -> bool:
    """Whether `keys` of a record contains this key, directly or within a range."""
    for each in keys if isinstance(keys, list) else ():
        if isinstance(each, dict) and "start" in each:
            if _is_in_range(key, each["start"], each.get("end")):
                return True
        elif (prefix := _prefix(each)) is not None:
            if key.startswith(prefix) and len(key) == each.get("bytes"):
                return True
        elif _bytes(each) == key:
            return True
    return False


def _is_in_range(key: bytes, start: Any, end: Any) -> bool:
    """A shortened bound admits every key with its prefix."""
    first, last = _prefix(start) or _bytes(start), _prefix(end) or _bytes(end)
    if first is None or key < first:
        return False
    return last is None or key < last or (_prefix(end) is not None and key.startswith(last))


def _prefix(name: Any) -> bytes | None:
    """None unless the name is shortened."""
    return _bytes(name.get("prefix")) if isinstance(name, dict) else None


def _bytes(text: Any) -> bytes | None:
    if isinstance(text, str):
        return text.encode(errors="surrogateescape")
    try:
        return base64.b64decode(text["base64"])
    except (TypeError, KeyError, ValueError):
        return None


# --- subprocess -------------------------------------------------------------------------------------------------------


async def search_log(file: str, key: bytes, deleted: Mapping[int, bool], timeout_s: float) -> dict[int, Author]:
    """Search the file and its rotated predecessors. Raises OSError and TimeoutError."""
    command, environment = python_command("raftkv.api.audit.search")
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, env=environment)
    query = json.dumps([file, key.hex(), list(deleted.items())]).encode()
    try:
        response, _ = await asyncio.wait_for(process.communicate(query), timeout_s)
    except (TimeoutError, asyncio.CancelledError):
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
        raise
    if process.returncode:
        raise OSError(f"the search process exited with status {process.returncode}")
    return {int(revision): Author(*who) for revision, who in json.loads(response).items()}


def main() -> None:
    file, key, deleted = json.load(sys.stdin)
    search = Search(bytes.fromhex(key), dict(deleted))
    for each in (*backups_of(Path(file)), file):
        try:
            search.read(each)
        except (OSError, EOFError):
            continue  # it was rotated away, or is still being compressed
    json.dump(search.found, sys.stdout)


if __name__ == "__main__":
    main()

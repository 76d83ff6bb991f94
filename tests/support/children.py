"""The child processes of a running member."""

from contextlib import suppress
from pathlib import Path


def children_of(pid: int, in_command: str = "") -> list[int]:
    """Threads and children may end while they are listed."""
    threads = Path(f"/proc/{pid}/task").iterdir()
    children = [int(child) for each in threads for child in _read(each / "children").split()]
    return [each for each in children if in_command.encode() in _read(Path(f"/proc/{each}/cmdline"))]


def _read(path: Path) -> bytes:
    with suppress(FileNotFoundError, ProcessLookupError):
        return path.read_bytes()
    return b""

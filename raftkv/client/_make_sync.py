"""Generates raftkv/client/_sync, the blocking client, from the asyncio client.

The two differ only in `async`, `await` and a few names, so they are written once. Run it after a change in
raftkv/client/_aio: `make client`.
"""

import re
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).parent
SOURCE = HERE / "_aio"
TARGET = HERE / "_sync"

_CHANGES = (
    (r"\basync (def|with|for)\b", r"\1"),
    (r"\bawait ", ""),
    (r"\b__a(enter|exit|iter|next)__\b", r"__\1__"),
    (r"\bAwaitable\[(\w+)\]", r"\1"),
    (r"\baclose\b", "close"),
    (r"\bStopAsyncIteration\b", "StopIteration"),
    (r"\bAsync(?=[A-Z])", ""),
    (r"\b_io\.aio\b", "_io.blocking"),
    (r"\b_aio\b", "_sync"),
)


def generate(target: Path) -> None:
    """Write all modules into the folder `target`."""
    for path in sorted(SOURCE.glob("*.py")):
        text = _without_parentheses(path.read_text("utf-8"))
        for pattern, replacement in _CHANGES:
            text = re.sub(pattern, replacement, text)
        origin = f"# Generated from _aio/{path.name} by _make_sync.py: edit that file instead.\n"
        (target / path.name).write_text(origin + text, "utf-8")
    settings = ["--config", str(HERE.parent.parent / "pyproject.toml")]
    ruff = [sys.executable, "-m", "ruff"]
    subprocess.run([*ruff, "check", "--select=I,F401", "--fix-only", "--quiet", *settings, str(target)], check=True)
    subprocess.run([*ruff, "format", "--quiet", *settings, str(target)], check=True)


def _without_parentheses(text: str) -> str:
    """Rewrites `(await f(x)).y` as `await f(x).y`, because only `await` needs the parentheses."""
    parts = []
    while (at := text.find("(await ")) >= 0:
        end = _closing(text, at)
        if text[end + 1 : end + 2] == ".":
            parts.append(text[:at])
            text = text[at + 1 : end] + text[end + 1 :]
        else:
            parts.append(text[: at + 1])
            text = text[at + 1 :]
    return "".join([*parts, text])


def _closing(text: str, at: int) -> int:
    """The index of the parenthesis that closes the one at `at`."""
    depth = 0
    for index in range(at, len(text)):
        depth += {"(": 1, ")": -1}.get(text[index], 0)
        if depth == 0:
            return index
    raise ValueError(f"the parenthesis at {at} is not closed")


if __name__ == "__main__":
    generate(Path(sys.argv[1]) if len(sys.argv) > 1 else TARGET)

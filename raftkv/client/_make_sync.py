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
    (r"(?<!\w)\(await (.*?\))\)\.", r"\1."),  # in `(await f(x)).y`, only `await` needs the parentheses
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
        text = path.read_text("utf-8")
        for pattern, replacement in _CHANGES:
            text = re.sub(pattern, replacement, text)
        origin = f"# Generated from _aio/{path.name} by _make_sync.py: edit that file instead.\n"
        (target / path.name).write_text(origin + text, "utf-8")
    settings = ["--config", str(HERE.parent.parent / "pyproject.toml")]
    ruff = [sys.executable, "-m", "ruff"]
    subprocess.run([*ruff, "check", "--select=I,F401", "--fix-only", "--quiet", *settings, str(target)], check=True)
    subprocess.run([*ruff, "format", "--quiet", *settings, str(target)], check=True)


if __name__ == "__main__":
    generate(Path(sys.argv[1]) if len(sys.argv) > 1 else TARGET)

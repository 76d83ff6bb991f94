"""What an import is doing, for people and programs."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Literal, Protocol

from raftkv.cli.output.gotext import size
from raftkv.cli.output.stream import Format
from raftkv.display.escape import visible

if TYPE_CHECKING:
    from rich.progress import TaskID

    from raftkv.cli.output.stream import Output
    from raftkv.tools.migrate.side import Side

Phase = Literal["copy", "follow", "compare"]

LINE_S: Final = 10.0
"""Between two lines in a pipe."""
JSON_S: Final = 1.0
TERMINAL_S: Final = 0.2


def counted(number: int, thing: str) -> str:
    """1 key, 2 keys."""
    return f"{number:,} {thing}{'s' * (number != 1)}"


class Progress:
    """The conductor and its parts change it; a `Display` shows it."""

    def __init__(self) -> None:
        self.phase: Phase = "copy"
        self.keys = 0
        """Copied or compared."""
        self.total = 0
        self.bytes = 0
        self.changes = 0
        """Applied since the first copy."""
        self.lag = 0
        self.lag_s = 0.0
        self.trouble = ""
        """Which side does not answer, and why."""
        self._began = time.monotonic()

    def begin(self, phase: Phase, total: int = 0) -> None:
        self.phase, self.total = phase, total
        self.keys = self.bytes = 0
        self._began = time.monotonic()

    @property
    def rate(self) -> float:
        """Keys a second."""
        return self.keys / max(time.monotonic() - self._began, 0.001)

    @property
    def left_s(self) -> float:
        return max(self.total - self.keys, 0) / self.rate if self.keys else 0.0

    def text(self) -> str:
        if self.trouble:
            return visible(f"waiting: {self.trouble}")
        behind = f"{counted(self.lag, 'revision')} ({self.lag_s:.1f} s) behind"
        if self.phase == "follow":
            return f"following: {counted(self.changes, 'change')} copied, {behind}"
        done = f"{self.keys:,} of {self.total:,} keys"
        left = f"{self.rate:,.0f} keys/s, {self.left_s:.0f} s left"
        if self.phase == "copy":
            return f"copying: {done}, {size(self.bytes)}, {left}"
        return f"comparing: {done}, {left}; {behind}"

    def as_json(self) -> dict[str, Any]:
        return {
            "phase": self.phase,
            "keys": self.keys,
            "total": self.total,
            "bytes": self.bytes,
            "keys_per_second": round(self.rate),
            "seconds_left": round(self.left_s, 1),
            "changes": self.changes,
            "lag_revisions": self.lag,
            "lag_seconds": round(self.lag_s, 1),
            "trouble": self.trouble or None,
        }


class Display(Protocol):
    interval_s: float

    def show(self, progress: Progress) -> None: ...

    def say(self, text: str) -> None:
        """One sentence for people."""

    def close(self) -> None: ...


class Lines:
    """For a pipe."""

    interval_s = LINE_S

    def __init__(self, out: Output) -> None:
        self._out: Final = out

    def show(self, progress: Progress) -> None:
        self.say(progress.text())

    def say(self, text: str) -> None:
        self._out.line(text)
        self._out.flush()

    def close(self) -> None:
        pass


class Objects:
    """For programs: one JSON object a line."""

    interval_s = JSON_S

    def __init__(self, out: Output) -> None:
        self._out: Final = out

    def show(self, progress: Progress) -> None:
        self._out.json(progress.as_json())
        self._out.flush()

    def say(self, text: str) -> None:
        sys.stderr.write(f"{text}\n")

    def close(self) -> None:
        pass


class Terminal:
    """One line that changes, and sentences above it."""

    interval_s = TERMINAL_S

    def __init__(self) -> None:
        from rich.console import Console
        from rich.progress import BarColumn, SpinnerColumn, TextColumn
        from rich.progress import Progress as Bar

        self._bar: Final = Bar(
            SpinnerColumn(),
            TextColumn("{task.description}", markup=False),
            BarColumn(bar_width=20),
            console=Console(stderr=True, highlight=False),
            transient=True,
        )
        self._task: Final[TaskID] = self._bar.add_task("connecting", total=None)
        self._bar.start()

    def show(self, progress: Progress) -> None:
        is_bounded = progress.phase != "follow" and progress.total
        self._bar.update(
            self._task,
            description=progress.text(),
            total=progress.total if is_bounded else None,
            completed=progress.keys if is_bounded else 0,
        )

    def say(self, text: str) -> None:
        self._bar.console.print(text, markup=False)

    def close(self) -> None:
        self._bar.stop()


def display_for(out: Output) -> Display:
    if out.form is Format.PROGRAMS:
        return Objects(out)
    return Terminal() if out.is_pretty and sys.stderr.isatty() else Lines(out)


async def show(display: Display, progress: Progress, sides: Sequence[Side]) -> None:
    """Goes on until it is cancelled."""
    while True:
        await asyncio.sleep(display.interval_s)
        troubles = [f"the {side.name} does not answer: {side.trouble}" for side in sides if side.trouble]
        progress.trouble = "; ".join(troubles)
        with suppress(BrokenPipeError):  # the import itself finds it out when it has something to say
            display.show(progress)

"""Shows the progress of `raftkv import` on a terminal, in a pipe, or as JSON."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from raftkv.cli.output.stdio import write_stderr
from raftkv.cli.output.stream import Format
from raftkv.display.escape import visible

if TYPE_CHECKING:
    from rich.progress import TaskID

    from raftkv.cli.output.stream import Output
    from raftkv.tools.migrate.progress import Progress
    from raftkv.tools.migrate.side import Side


class Display:
    """For a pipe: lines of text."""

    interval_s = 10.0

    def __init__(self, out: Output) -> None:
        self._out: Final = out

    def show(self, progress: Progress) -> None:
        self.say(progress.text())

    def say(self, text: str) -> None:
        """Print a message for the user."""
        self._out.line(text)
        self._out.flush()

    def close(self) -> None:
        pass


class Objects(Display):
    """For programs: one JSON object a line."""

    interval_s = 1.0

    def show(self, progress: Progress) -> None:
        self._out.json(progress.as_json())
        self._out.flush()

    def say(self, text: str) -> None:
        write_stderr(f"{text}\n")


class Terminal(Display):
    """A progress bar, with messages above it."""

    interval_s = 0.2

    def __init__(self, out: Output) -> None:
        from rich.console import Console
        from rich.progress import BarColumn, SpinnerColumn, TextColumn
        from rich.progress import Progress as Bar

        super().__init__(out)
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
            description=visible(progress.text()),
            total=progress.total if is_bounded else None,
            completed=progress.keys if is_bounded else 0,
        )

    def say(self, text: str) -> None:
        self._bar.console.print(visible(text), markup=False, emoji=False)

    def close(self) -> None:
        self._bar.stop()


def display_for(out: Output) -> Display:
    if out.form is Format.NATIVE_JSON:
        return Objects(out)
    return Terminal(out) if out.is_pretty and sys.stderr.isatty() else Display(out)


async def show(display: Display, progress: Progress, sides: Sequence[Side]) -> None:
    """Update the display until cancelled."""
    while True:
        await asyncio.sleep(display.interval_s)
        errors = [f"the {side.name} is not responding: {side.last_error}" for side in sides if side.last_error]
        progress.last_error = "; ".join(errors)
        with suppress(BrokenPipeError):  # the import notices it when it prints its next message
            display.show(progress)

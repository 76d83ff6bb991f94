"""Progress indicators. They go to stderr, so that stdout can be piped, and only if that is a terminal."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from raftkv.display.escape import visible


@contextmanager
def progress_bar(text: str, *, of_bytes: bool = True) -> Iterator[Callable[[int, int], None] | None]:
    """A function to call with (done, total), or None if stderr is not a terminal. `of_bytes`: the unit is bytes."""
    if not sys.stderr.isatty():
        yield None
        return
    from rich.console import Console
    from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TimeRemainingColumn, TransferSpeedColumn

    sizes = (DownloadColumn(), TransferSpeedColumn()) if of_bytes else ()
    label = TextColumn("{task.description}", markup=False)
    with Progress(label, BarColumn(), *sizes, TimeRemainingColumn(), console=Console(stderr=True)) as bar:
        task = bar.add_task(visible(text), total=None)
        yield lambda done, total: bar.update(task, completed=done, total=total)


@contextmanager
def busy(text: str) -> Iterator[None]:
    """A spinner, for work of unknown length."""
    if not sys.stderr.isatty():
        yield
        return
    from rich.console import Console

    with Console(stderr=True).status(text):
        yield

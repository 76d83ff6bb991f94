"""The errors and exit codes of an import."""

from __future__ import annotations

from typing import Final

from raftkv.errors import StartError

EXIT_STILL_WRITTEN: Final = 6
"""Both sides were equal, but clients are still writing to the source."""
EXIT_DIFFERENT: Final = 7
"""The target holds data that the import did not write."""
EXIT_TAKEN_OVER: Final = 8
"""Another `raftkv import` has taken over."""

RESUME_HINT: Final = "The target keeps what was copied, and the same command resumes from there"


class ImportFailed(StartError):
    """The import cannot continue. Its journal stays in the target."""

    def __init__(self, text: str, hint: str = "", code: int = StartError.exit_code) -> None:
        super().__init__(text, hint)
        self.exit_code = code


def first_of(failures: BaseExceptionGroup[BaseException]) -> BaseException:
    """The exception that made a task group fail."""
    failure: BaseException = failures
    while isinstance(failure, BaseExceptionGroup):
        failure = failure.exceptions[0]
    return failure

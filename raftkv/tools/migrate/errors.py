"""How an import ends early."""

from __future__ import annotations

from typing import Final

from raftkv.errors import StartError

EXIT_STILL_WRITTEN: Final = 6
"""Both sides were equal, but clients still write to the source."""
EXIT_DIFFERENT: Final = 7
"""The target holds something else, which the import did not write."""
EXIT_TAKEN_OVER: Final = 8
"""Another `raftkv import` goes on with this one."""

GOES_ON: Final = "The target keeps what was copied, and the same command goes on from there"


class ImportFailed(StartError):
    """The import cannot continue. Its journal stays in the target."""

    def __init__(self, text: str, hint: str = "", code: int = StartError.exit_code) -> None:
        super().__init__(text, hint)
        self.exit_code = code


def first_of(failures: BaseExceptionGroup[BaseException]) -> BaseException:
    """What ended a group of tasks."""
    failure: BaseException = failures
    while isinstance(failure, BaseExceptionGroup):
        failure = failure.exceptions[0]
    return failure

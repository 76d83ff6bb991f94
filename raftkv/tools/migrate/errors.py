"""How an import ends early."""

from __future__ import annotations

from typing import Final

from raftkv.cli.base.failures import VerbError

EXIT_STILL_WRITTEN: Final = 6
"""Both sides were equal, but clients still write to the source."""
EXIT_DIFFERENT: Final = 7
"""The target holds something else, which the import did not write."""
EXIT_TAKEN_OVER: Final = 8
"""Another `raftkv import` goes on with this one."""

GOES_ON: Final = "The target keeps what was copied, and the same command goes on from there"


class ImportFailed(VerbError):
    """The import cannot go on. Its journal stays in the target."""


def first_of(failures: BaseExceptionGroup[BaseException]) -> BaseException:
    """What ended a group of tasks."""
    failure: BaseException = failures
    while isinstance(failure, BaseExceptionGroup):
        failure = failure.exceptions[0]
    return failure

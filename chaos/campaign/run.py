"""Runs the trials of a campaign on several clusters at once. Stops everything that it has started."""

from __future__ import annotations

import asyncio
import random
import shutil
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from chaos.campaign.results import Result
from chaos.campaign.testbed import Testbed
from chaos.campaign.trial import Trial
from chaos.errors import CannotRunError
from chaos.harness.programs import Program

MAX_TRIALS_PER_CLUSTER: Final = 25
"""Keeps the WAL and the model small."""


class Options(NamedTuple):
    program: Program
    seed: int
    numbers: Sequence[int]
    jobs: int
    directory: Path
    """The directory for the members' data and the logs of failed trials. Must be empty."""
    is_control: bool = False


async def run(options: Options, report: Callable[[Result], None]) -> None:
    """Reports each trial when it ends. Raises CannotRunError."""
    numbers = iter(options.numbers)
    try:
        async with asyncio.TaskGroup() as jobs:
            for job in range(options.jobs):
                jobs.create_task(_run_job(options, options.directory / f"cluster-{job + 1}", numbers, report))
    except* CannotRunError as group:
        raise group.exceptions[0] from None


async def _run_job(options: Options, directory: Path, numbers: Iterator[int], report: Callable[[Result], None]) -> None:
    testbed = Testbed(options.program, directory)
    supervising = asyncio.create_task(testbed.supervise())
    trials_left = 0
    try:
        for number in numbers:
            if trials_left == 0:
                await testbed.reset(random.Random(f"{options.seed}/{number}/writes"))
                trials_left = MAX_TRIALS_PER_CLUSTER
            rng = random.Random(f"{options.seed}/{number}")
            result = await Trial(testbed, rng, number, is_control=options.is_control).run()
            report(result)
            # Only raftkv's offline check can show that a member is clean, and so fit for another trial.
            trials_left = trials_left - 1 if result.passed and options.program.subject == "raftkv" else 0
            if not result.passed:
                logs = options.directory / f"trial-{number}"
                logs.mkdir()
                for member in testbed.members:
                    shutil.copy(member.process.log_path, logs)
    finally:
        supervising.cancel()
        testbed.kill()
        for member in testbed.members:
            member.delete_data()

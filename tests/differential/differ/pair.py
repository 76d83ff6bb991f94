"""Starts and stops the two clusters under comparison, as real processes in scratch directories.

A pair is replaced after a difference, and periodically without one.
"""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from tests.differential.differ.client import METHODS, Target
from tests.differential.differ.ops import Script
from tests.differential.differ.runner import Outcome, Runner
from tests.support.cluster import Cluster
from tests.support.elections import STABLE_LEADER
from tests.support.etcd_tools import ToolMissingError, etcd_program
from tests.support.processes import RAFTKV, Program, ServerNotServingError

_MEMORY: Final = Path("/dev/shm")
"""Data is kept in memory if possible: no comparison involves a power cut, and disks are slow."""
_STARTS: Final = 3
_STEADY_S: Final = 5.5
_FLAGS: Final = ("--bcrypt-cost=4",)
_ETCD_FLAGS: Final = ("--log-level=error",)


@dataclass(frozen=True, slots=True)
class PairOptions:
    """`etcd` overrides the etcd binary. `raftkv` overrides the program under test, for planted bugs.

    `wait_until_steady`: wait until the members have been connected for long enough to accept new ones (CL-24).
    """

    members: int = 1
    etcd: Path | None = None
    raftkv: Program = RAFTKV
    raftkv_flags: Sequence[str] = field(default=())
    wait_until_steady: bool = True


class Pair:
    """Both running clusters. Create it with `start`."""

    def __init__(
        self, directory: Path, clusters: tuple[Cluster, Cluster], runner: Runner, absent: frozenset[str]
    ) -> None:
        self._directory = directory
        self._clusters = clusters
        self.runner = runner
        self.absent = absent
        self.seeds: list[int] = []
        """The seeds of all scripts that have run on this pair."""

    @classmethod
    async def start(cls, options: PairOptions) -> Pair:
        """Raises ToolMissingError without an etcd, ServerNotServingError."""
        for attempt in range(_STARTS):
            try:
                return await cls._start(options)
            except ServerNotServingError as error:
                # Another process may have taken one of the ports.
                if "ddress already in use" not in str(error) or attempt == _STARTS - 1:
                    raise
        raise AssertionError("unreachable")

    @classmethod
    async def _start(cls, options: PairOptions) -> Pair:
        parent = _MEMORY if _MEMORY.is_dir() else None
        directory = Path(tempfile.mkdtemp(prefix="raftkv-differential-", dir=parent))
        clusters: tuple[Cluster, ...] = ()
        targets: list[Target] = []
        try:
            clusters = start_clusters(directory, options)
            for name, cluster in zip(("etcd", "raftkv"), clusters, strict=True):
                target = Target(
                    name, [each.endpoint for each in cluster.members], [each.peer_url for each in cluster.members]
                )
                await target.discover()
                targets.append(target)
            if options.members > 1 and options.wait_until_steady:
                await asyncio.sleep(_STEADY_S)
            known_calls = [method for method in METHODS if await targets[0].has(method)]
            absent = frozenset([method for method in known_calls if not await targets[1].has(method)])
        except BaseException:
            await _end(directory, clusters, targets)
            raise
        return cls(directory, clusters, Runner(targets[0], targets[1], absent), absent)

    async def run(self, script: Script) -> Outcome:
        self.seeds.append(script.seed)
        return await self.runner.run(script)

    def logs(self) -> str:
        return "\n".join(cluster.logs() for cluster in self._clusters)

    async def end(self) -> None:
        await _end(self._directory, self._clusters, self.runner.targets)


async def _end(directory: Path, clusters: Iterable[Cluster], targets: Iterable[Target]) -> None:
    await asyncio.gather(*(target.close() for target in targets))
    for cluster in clusters:
        cluster.end()
    shutil.rmtree(directory, ignore_errors=True)


def start_clusters(directory: Path, options: PairOptions) -> tuple[Cluster, Cluster]:
    etcd = Program("etcd", (str(options.etcd),)) if options.etcd else etcd_program(directory)
    flags = (*_FLAGS, STABLE_LEADER) if options.members > 1 else _FLAGS  # an election would change the ranks
    clusters = (
        Cluster(etcd, directory / "etcd", options.members, (*flags, *_ETCD_FLAGS)),
        Cluster(options.raftkv, directory / "raftkv", options.members, (*flags, *options.raftkv_flags)),
    )
    try:
        with ThreadPoolExecutor(max_workers=2) as pool:
            starts = [pool.submit(cluster.start) for cluster in clusters]
            for start in starts:
                start.result()
    except BaseException:  # no start is still in progress, because leaving the block waits for the pool
        for cluster in clusters:
            cluster.end()
        raise
    return clusters


__all__ = ["Pair", "PairOptions", "ToolMissingError"]

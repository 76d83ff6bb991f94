"""raftkv's own commands print the same as etcdctl, and have the same exit codes.

Two raftkv members start with the same state. One is called with the real etcdctl, the other with raftkv. The scenarios
are those that compare the servers. Messages on stderr may differ.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from tests.differential.etcdctl import (
    test_compare_auth,
    test_compare_errors,
    test_compare_kv,
    test_compare_lease,
    test_compare_locks,
    test_compare_maintenance,
    test_compare_txn,
    test_compare_watch,
)
from tests.support.cli import raftkv_script, run_cli
from tests.support.comparison import Pair, align_revisions, difference, running_pair
from tests.support.ctl_steps import Ctl, Scenario, ScenarioRunner, Step
from tests.support.etcd_tools import ETCDCTL_VERSIONS, Tool, ToolMissingError, etcdctl
from tests.support.processes import RAFTKV

pytestmark = [pytest.mark.differential, pytest.mark.slow]

LEFT_OUT = {
    "watch-from-a-compacted-revision",  # etcdctl also prints the response that cancels a watch
    "snapshot-save",  # raftkv had this command before it had those of etcdctl
    "lease-keep-alive-outlives-the-ttl",  # on a busy machine Python starts too slowly for leases of 2 seconds
    "lease-keep-alive-ends-with-the-lease",
}
SCENARIOS = {
    scenario.name: scenario
    for module in (
        test_compare_kv,
        test_compare_txn,
        test_compare_lease,
        test_compare_locks,
        test_compare_maintenance,
        test_compare_watch,
        test_compare_auth,
        test_compare_errors,
    )
    for scenario in module.SCENARIOS
    if any(isinstance(step, Ctl) for step in scenario.steps) and scenario.name not in LEFT_OUT
}


def is_comparable(step: Step) -> bool:
    """etcdctl 3.7 counts keys with `-w fields` only; raftkv in every format."""
    return not isinstance(step, Ctl) or "--count-only" not in step.command or "fields" in step.command


class RaftkvRunner(ScenarioRunner):
    """A member that is called with raftkv instead of etcdctl."""

    def _run(self, command: str, stdin: bytes) -> subprocess.CompletedProcess[bytes]:
        return run_cli(self._argv(command)[1:], stdin, self._directory)


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with running_pair(RAFTKV, RAFTKV, tmp_path_factory) as both:
        yield both


@pytest.fixture(scope="module")
def tool(tmp_path_factory: pytest.TempPathFactory) -> Tool:
    """The newest etcdctl that there is."""
    try:
        return etcdctl(ETCDCTL_VERSIONS[0], tmp_path_factory.mktemp("tool"))
    except ToolMissingError as reason:
        pytest.skip(f"raftkv is compared with etcdctl {ETCDCTL_VERSIONS[0]}: {reason}")


@pytest.fixture(scope="module")
def raftkv_tool(tmp_path_factory: pytest.TempPathFactory) -> Tool:
    """For jobs that run in the background."""
    return Tool("raftkv", raftkv_script(tmp_path_factory.mktemp("tool")))


@pytest.mark.parametrize("name", SCENARIOS)
def test_same_as_etcdctl(
    name: str, tool: Tool, raftkv_tool: Tool, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    scenario = SCENARIOS[name]
    scenario = replace(scenario, steps=tuple(filter(is_comparable, scenario.steps)))
    if scenario.fresh or scenario.flags:
        directories = request.getfixturevalue("tmp_path_factory")
        with running_pair(RAFTKV, RAFTKV, directories, scenario.flags) as both:
            _compare(both, scenario, tool, raftkv_tool, tmp_path)
        return
    both = request.getfixturevalue("pair")
    align_revisions(both)
    _compare(both, scenario, tool, raftkv_tool, tmp_path)


def _compare(pair: Pair, scenario: Scenario, tool: Tool, raftkv_tool: Tool, directory: Path) -> None:
    def place(name: str) -> Path:
        path = directory / name
        path.mkdir()
        return path

    mine, theirs = pair.subject, pair.etcd
    runners = (
        RaftkvRunner(mine.server.endpoint, mine.server.peer_url, mine.calls, raftkv_tool, place("raftkv")),
        ScenarioRunner(theirs.server.endpoint, theirs.server.peer_url, theirs.calls, tool, place("etcdctl")),
    )
    with ThreadPoolExecutor(max_workers=2) as pool:
        for running in [pool.submit(runner.run, scenario) for runner in runners]:
            running.result()
    raftkv, expected = (_without_stderr(runner.transcript) for runner in runners)
    assert raftkv == expected, difference(expected, raftkv)


_POSITIONS = re.compile(r"(3\.7\.0)(.*)(2\.1 GB)(.*?)(true|false)(.*?)(true|false)[^a-z]*")
"""In a line of `endpoint status`: sizes, the share in use, and three numbers of Raft."""


def _without_stderr(transcript: list[str]) -> list[str]:
    """Also without the values that may differ between two members."""
    lines = [line for line in transcript if not line.startswith("  ! ")]
    return [_POSITIONS.sub(r"\1 \3\4\5\6\7 ", line) for line in lines]

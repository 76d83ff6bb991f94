"""A pytest plugin: which tests are too slow for `make test`, and which for the CI of every change.

A test is slow if it has the mark `slow` or `nightly`, is in one of SLOW_FOLDERS, uses one of SLOW_FIXTURES, or repeats
another with a later `seed`. It is nightly if it has that mark or uses one of NIGHTLY_FIXTURES.

At the end of every run there is a list of the other tests that took longer than LIMIT_S. It is only a list, because a
busy machine makes every test slow.

Tests that need an earlier release are slow too. In UPGRADE_FOLDERS they get the mark `upgrade`.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import pytest

LIMIT_S: Final = 5.0
SLOW_FOLDERS: Final = (
    "tests/differential/",
    "tests/e2e/",
    "tests/unit/server/in_process/",
    # not about the product
    "tests/tooling/bench/",
    "tests/tooling/chaos/",
    "tests/tooling/rules/",
)
QUICK_TESTS: Final = (
    "tests/e2e/cli/test_client_commands.py",
    "tests/e2e/client/test_kv.py",
    "tests/unit/server/in_process/test_membership.py::test_lagging_member_gets_snapshot",
    "tests/unit/server/in_process/test_membership.py::test_learner_is_promoted_when_caught_up",
    "tests/unit/server/in_process/test_membership.py::test_removed_member_stops_and_others_continue",
    "tests/unit/server/in_process/test_membership.py::test_single_node_cluster_grows_to_three",
    "tests/unit/server/in_process/test_order.py",
    "tests/unit/server/in_process/test_replication.py",
)
"""Exceptions, so that `make test` also runs the command line, the Python client and the main paths of a cluster."""
SLOW_FIXTURES: Final = frozenset(
    {
        # start three members or more
        "new_cluster",
        "shared_cluster",
        "three_members",
        # build another program first
        "bbolt",
        "etcd_program",
        "go_client",
        "h2spec",
    }
)
NIGHTLY_FIXTURES: Final = frozenset({"grpcurl", "jaeger", "porcupine"})
QUICK_SEEDS: Final = 2
RELEASE_FOLDER: Final = "tests/e2e/releases/"
UPGRADE_FOLDERS: Final = ("tests/cluster/", RELEASE_FOLDER)
"""The stage `upgrade` of .ci/run collects only these."""
RELEASE_FIXTURES: Final = frozenset({"releases"})


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Saves importing the files whose tests would all be deselected."""
    name = os.path.relpath(collection_path, config.rootpath)
    is_slow = f"{name}/".startswith(SLOW_FOLDERS) and not any(each.startswith(name) for each in QUICK_TESTS)
    return True if is_slow and config.getoption("markexpr") == "not slow" else None


@pytest.hookimpl(tryfirst=True)  # before pytest chooses by marks
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    quick_seeds: dict[str, set[object]] = {}
    for item in items:
        is_in_slow_folder = item.nodeid.startswith(SLOW_FOLDERS) and not item.nodeid.startswith(QUICK_TESTS)
        fixtures = getattr(item, "fixturenames", ())
        is_upgrade = item.nodeid.startswith(RELEASE_FOLDER) or not RELEASE_FIXTURES.isdisjoint(fixtures)
        if is_upgrade and item.nodeid.startswith(UPGRADE_FOLDERS):
            item.add_marker("upgrade")
        if not NIGHTLY_FIXTURES.isdisjoint(fixtures):
            item.add_marker("nightly")
        is_long = item.get_closest_marker("nightly") or _has_later_seed(item, quick_seeds)
        if is_upgrade or is_in_slow_folder or is_long or not SLOW_FIXTURES.isdisjoint(fixtures):
            item.add_marker("slow")


def _has_later_seed(item: pytest.Item, quick_seeds: dict[str, set[object]]) -> bool:
    """`quick_seeds`: the first seeds of each test function."""
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    if "seed" not in parameters:
        return False
    quick = quick_seeds.setdefault(item.nodeid.partition("[")[0], set())
    if len(quick) < QUICK_SEEDS:
        quick.add(parameters["seed"])
    return parameters["seed"] not in quick


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    reports = [each for group in terminalreporter.stats.values() for each in group]
    found = slow_without_mark(each for each in reports if isinstance(each, pytest.TestReport))
    if found:
        terminalreporter.section(f"longer than {LIMIT_S:g} s and not marked slow (see tests/README.md)")
        for test, duration_s in found:
            terminalreporter.line(f"{duration_s:.1f} s  {test}")


def slow_without_mark(reports: Iterable[pytest.TestReport], limit_s: float = LIMIT_S) -> list[tuple[str, float]]:
    """Tests without the mark that took longer than the limit, the longest first.

    Set-up does not count: the first test that uses a shared server waits for its start.
    """
    calls = [(each.nodeid, each.duration) for each in reports if each.when == "call" and "slow" not in each.keywords]
    return sorted((each for each in calls if each[1] > limit_s), key=lambda each: -each[1])

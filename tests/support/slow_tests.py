"""A pytest plugin: which tests are too slow for `make test`.

A test is slow if it has the mark `slow`, is in one of SLOW_FOLDERS, or uses one of SLOW_FIXTURES. `make test` leaves
these out. At the end of every run there is a list of the other tests that took longer than LIMIT_S. It is only a list,
because a busy machine makes every test slow.

Tests that need an earlier release are slow too, and get the mark `upgrade`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import pytest

LIMIT_S: Final = 5.0
SLOW_FOLDERS: Final = ("tests/e2e/", "tests/differential/")
FAST_FILES: Final = ("tests/e2e/cli/test_client_commands.py", "tests/e2e/client/test_kv.py")
"""Exceptions, so that `make test` also runs the command line and the Python client."""
SLOW_FIXTURES: Final = frozenset(
    {
        # start three members or more
        "new_cluster",
        "shared_cluster",
        "three_members",
        # build another program first
        "etcd_program",
        "go_client",
        "grpcurl",
        "h2spec",
    }
)
RELEASE_FOLDER: Final = "tests/e2e/releases/"
RELEASE_FIXTURES: Final = frozenset({"old_program", "second_program", "third_program"})


@pytest.hookimpl(tryfirst=True)  # before pytest chooses by marks
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        is_in_slow_folder = item.nodeid.startswith(SLOW_FOLDERS) and not item.nodeid.startswith(FAST_FILES)
        fixtures = getattr(item, "fixturenames", ())
        is_upgrade = item.nodeid.startswith(RELEASE_FOLDER) or not RELEASE_FIXTURES.isdisjoint(fixtures)
        if is_upgrade:
            item.add_marker("upgrade")
        if is_upgrade or is_in_slow_folder or not SLOW_FIXTURES.isdisjoint(fixtures):
            item.add_marker("slow")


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

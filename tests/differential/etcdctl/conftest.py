"""Pairs of servers to compare, and the comparison as a fixture."""

from collections.abc import Iterator

import pytest

from tests.support.comparison import Compare, Pair, align_revisions, compare, running_pair
from tests.support.ctl_steps import Scenario
from tests.support.etcd_tools import ToolMissingError, etcdctl
from tests.support.processes import Program


@pytest.fixture(scope="session")
def shared_pair(
    subject_program: Program, etcd_program: Program, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Pair]:
    """Two servers for all scenarios that do not need a fresh store."""
    with running_pair(subject_program, etcd_program, tmp_path_factory) as pair:
        yield pair


@pytest.fixture
def compare_with_etcd(
    request: pytest.FixtureRequest,
    subject_program: Program,
    etcd_program: Program,
    tmp_path_factory: pytest.TempPathFactory,
) -> Compare:
    def run(tool_version: str, scenario: Scenario) -> None:
        directory = tmp_path_factory.mktemp("scenario")
        try:
            tool = etcdctl(tool_version, directory)
        except ToolMissingError as error:
            pytest.skip(str(error))
        if scenario.fresh or scenario.flags:
            with running_pair(subject_program, etcd_program, tmp_path_factory, scenario.flags) as pair:
                compare(pair, tool, scenario, directory)
            return
        pair = request.getfixturevalue("shared_pair")
        align_revisions(pair)
        compare(pair, tool, scenario, directory)

    return run

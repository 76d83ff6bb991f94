"""Fixtures for tests that start servers.

With RAFTKV_TEST_SUBJECT=etcd the tests run against etcd 3.5.1, to check the tests themselves.
"""

import functools
import gc
import os
import signal
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

from raftkv.system.compiled import IS_COMPILED
from tests.support.examples import register_profiles

if TYPE_CHECKING:  # grpcio is loaded only by tests that start a server
    from tests.support.old_releases import Releases
    from tests.support.processes import Program, Server

pytest_plugins = [
    "tests.support.delays",
    "tests.support.forking",
    "tests.support.lmdb_cleanup",
    "tests.tooling.rules.rule_report",
    "tests.support.slow_tests",
]


# A background job or nohup ignores these signals. Child processes would inherit that and could not be interrupted.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
for _number in (signal.SIGHUP, signal.SIGQUIT):
    if signal.getsignal(_number) is signal.SIG_IGN:
        signal.signal(_number, signal.SIG_DFL)

register_profiles()

# At the default of Python 3.11, which is 700, the collector takes 3 % of the time of the tests.
gc.set_threshold(5000)


def subject_kind() -> str:
    kind = os.environ.get("RAFTKV_TEST_SUBJECT", "raftkv")
    if kind not in {"raftkv", "etcd"}:
        raise pytest.UsageError(f"RAFTKV_TEST_SUBJECT is {kind!r}; it must be raftkv or etcd")
    return kind


def pytest_xdist_auto_num_workers() -> int:
    """More than there are cores, since tests spend much of their time waiting for elections, leases and disks."""
    return len(os.sched_getaffinity(0)) + 2


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """The modules and the tests last until the end, so no garbage collection needs to scan them."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol() -> Iterator[None]:
    """Put pytest's hook for unraisable exceptions back, which a command that sets up logging replaces.

    Python's own hook would print one test's unclosed socket to the stderr of whichever test collects it.
    """
    hook = sys.unraisablehook
    try:
        return (yield)
    finally:
        sys.unraisablehook = hook


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Skip tests that etcd 3.5.1 cannot pass, and tests that patch modules that are compiled."""
    if IS_COMPILED:
        for item in items:
            if item.get_closest_marker("sources"):
                item.add_marker(pytest.mark.skip(reason="not applicable: it replaces parts of compiled modules"))
    if subject_kind() == "etcd":
        for item in items:
            if mark := item.get_closest_marker("beyond_etcd"):
                item.add_marker(pytest.mark.skip(reason=mark.args[0]))


@pytest.fixture(scope="session")
def etcd_program(tmp_path_factory: pytest.TempPathFactory) -> "Program":
    """The real etcd to compare with."""
    from tests.support import etcd_tools

    try:
        return etcd_tools.etcd_program(tmp_path_factory.mktemp("etcd-programs"))
    except etcd_tools.ToolMissingError as error:
        pytest.skip(str(error))


@pytest.fixture(scope="session")
def subject_program(tmp_path_factory: pytest.TempPathFactory) -> "Program":
    """The program under test."""
    if subject_kind() == "etcd":
        from tests.support import etcd_tools

        try:
            return etcd_tools.older_etcd_program(tmp_path_factory.mktemp("etcd-programs"))
        except etcd_tools.ToolMissingError as error:
            pytest.skip(str(error))
    from tests.support.processes import RAFTKV

    return RAFTKV


@pytest.fixture(scope="session")
def releases(subject_program: "Program", tmp_path_factory: pytest.TempPathFactory) -> "Releases":
    """`releases("0.2.0")` is the program of that release. Needs the repository's history."""
    from tests.support.old_releases import extract_release

    @functools.cache
    def program(version: str) -> "Program":
        if subject_program.kind != "raftkv":
            pytest.skip("about releases of raftkv")
        return extract_release(version, tmp_path_factory.mktemp(f"release-{version}-"))

    return program


@pytest.fixture
def raftkv_server(subject_program: "Program", tmp_path_factory: pytest.TempPathFactory) -> "Iterator[Server]":
    """A new, running member of the program under test."""
    from tests.support.processes import Server

    server = Server(subject_program, tmp_path_factory.mktemp("raftkv"))
    try:
        yield server.start()
    finally:
        server.stop()


@pytest.fixture
def etcd_server(etcd_program: "Program", tmp_path_factory: pytest.TempPathFactory) -> "Iterator[Server]":
    """A new, running member of the real etcd."""
    from tests.support.processes import Server

    server = Server(etcd_program, tmp_path_factory.mktemp("etcd"))
    try:
        yield server.start()
    finally:
        server.stop()

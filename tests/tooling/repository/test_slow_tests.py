"""Which tests `make test` leaves out, and which it should."""

from types import SimpleNamespace
from typing import Any

import pytest

from tests.support import slow_tests


def _report(test: str, duration_s: float, when: Any = "call", *marks: str) -> pytest.TestReport:
    keywords = dict.fromkeys(marks, 1)
    return pytest.TestReport(test, ("", None, ""), keywords, "passed", None, when, duration=duration_s)


def test_only_long_calls_without_the_mark_are_listed() -> None:
    reports = [
        _report("quick", 0.1),
        _report("long", 6.0),
        _report("longer", 7.0),
        _report("marked", 60.0, "call", "slow"),
        _report("first to use a server", 60.0, "setup"),
    ]
    assert slow_tests.slow_without_mark(reports, 5.0) == [("longer", 7.0), ("long", 6.0)]


def test_a_slow_fixture_makes_a_test_slow(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    item = request.node
    slow_tests.pytest_collection_modifyitems([item])
    assert item.get_closest_marker("slow") is None
    monkeypatch.setattr(slow_tests, "SLOW_FIXTURES", {"monkeypatch"})
    slow_tests.pytest_collection_modifyitems([item])
    assert item.get_closest_marker("slow") is not None


def test_every_slow_fixture_exists(request: pytest.FixtureRequest) -> None:
    """One that was renamed would let its tests into `make test`."""
    sources = "\n".join(path.read_text() for path in request.config.rootpath.glob("tests/**/*.py"))
    names = slow_tests.SLOW_FIXTURES | slow_tests.NIGHTLY_FIXTURES | slow_tests.RELEASE_FIXTURES
    missing = [name for name in names if f"def {name}(" not in sources]
    assert not missing


@pytest.mark.parametrize("test", slow_tests.QUICK_TESTS)
def test_every_quick_test_exists(request: pytest.FixtureRequest, test: str) -> None:
    """One that was renamed would drop out of `make test`."""
    file, _, function = test.partition("::")
    assert f"def {function}" in (request.config.rootpath / file).read_text()


def test_only_the_first_seeds_of_each_test_are_quick() -> None:
    def is_slow(test: str, **parameters: object) -> bool:
        item = SimpleNamespace(nodeid=f"{test}[x]", callspec=SimpleNamespace(params=parameters))
        return slow_tests._has_later_seed(item, quick)

    quick: dict[str, set[object]] = {}
    assert [is_slow("a", seed=seed) for seed in (5, 6, 7, 5)] == [False, False, True, False]
    assert not is_slow("b", seed=7)
    assert not is_slow("a", size=7)

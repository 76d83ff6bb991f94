"""How `make upstream` judges the results of etcd's tests, and what it records."""

import shutil
from pathlib import Path

import pytest

from bench.etcd import VERSION
from bench.revision import version_of_checkout
from docs.generate import evidence
from tests.e2e.upstream import page, reasons, sandbox, suite
from tests.e2e.upstream.__main__ import main
from tests.e2e.upstream.reasons import Reason, Reasons
from tests.e2e.upstream.suite import Function, Suite


@pytest.mark.parametrize(
    ("verdict", "lines", "expected"),
    [
        ("PASS", ["PASS: TestA"], "passed"),
        ("PASS", ["PASS: TestA", "SKIP: TestA/x", "PASS: TestA/y"], "passed"),
        ("PASS", ["SKIP: TestA"], "skipped"),
        ("PASS", ["PASS: TestA", "PASS: TestA/x", "SKIP: TestA/x/y/z"], "skipped"),
        ("FAIL", ["FAIL: TestA", "PASS: TestA/x"], "failed"),
        ("", ["PASS: TestA"], "failed"),
        ("PASS", [], "failed"),
    ],
)
def test_a_function_passes_only_if_a_case_ran(verdict, lines, expected):
    assert sandbox.outcome("".join(f"    --- {line} (0.10s)\n" for line in lines) + verdict) == expected


def test_only_the_listed_outcome_is_explained():
    known = Reasons(6, [Reason("failed", "why", ["a", "b"]), Reason("skipped", "why", ["c"])])
    results = {"a": "failed", "b": "passed", "c": "failed", "d": "failed", "e": "skipped", "f": "passed"}
    assert known.unexplained(results) == ["c", "d", "e"]
    assert known.outdated(results) == ["b"]


def test_no_function_has_two_reasons():
    names = [name for reason in reasons.load().groups for name in reason.functions]
    assert len(names) == len(set(names))


def test_a_missing_program_is_named(monkeypatch, tmp_path: Path):
    monkeypatch.setenv("PATH", str(tmp_path))
    assert sandbox.missing() == "`go` is not installed"


KNOWN = Reasons(
    6, [Reason("failed", "Slow.", ["a", "b"]), Reason("failed", "Fixed.", ["c"]), Reason("skipped", "Old.", ["d"])]
)
OUTCOMES = {"a": "failed", "b": "passed", "c": "passed", "d": "skipped", "e": "passed", "f": "passed"}


@pytest.fixture
def manual(tmp_path):
    return Path(shutil.copy(evidence.RECORDS, tmp_path))


@pytest.fixture
def upstream(monkeypatch, tmp_path, manual):
    """Runs the command with --write on six functions, each of which has the given outcome or raises it."""

    def run(*words, **changed):
        def outcome_of(function, _suite, _programs, log, *_):
            log.touch()
            outcome = (OUTCOMES | changed)[function.name]
            if not isinstance(outcome, str):
                raise outcome
            return outcome

        monkeypatch.setattr(sandbox, "run", outcome_of)
        return main([f"--output={tmp_path / 'output'}", f"--write={manual}", *words])

    functions = [Function(name, tmp_path) for name in OUTCOMES]
    monkeypatch.setattr(sandbox, "missing", lambda: "")
    monkeypatch.setattr(suite, "build", lambda _patience: Suite(functions, tmp_path, tmp_path))
    monkeypatch.setattr(reasons, "load", lambda: KNOWN)
    return run


def record_in(manual):
    return manual.read_text().partition(f"{page.BEGIN}\n")[2].partition("<!--")[0]


def test_the_record_counts_what_the_run_saw_and_not_the_list(upstream, manual):
    rest = manual.read_text().replace(record_in(manual), "")
    assert upstream("--patience=3") == 0
    summary, command, _, _, _, *rows = record_in(manual).splitlines()
    assert summary.startswith("**Of 6 test functions, 4 passed, 1 failed and 1 were skipped.**")
    assert f"etcd `{VERSION}` on raftkv `{version_of_checkout()}`" in summary
    assert summary.endswith("multiplied by 3.")
    assert command.endswith(f'--write={manual} --patience=3"`')
    assert rows == ["| 1 | failed | Slow. |", "| 1 | skipped | Old. |"]
    assert manual.read_text().replace(record_in(manual), "") == rest


def test_an_unexplained_outcome_is_recorded_and_fails_the_run(upstream, manual):
    assert upstream() == 0  # its saved results must not count
    assert upstream(d="failed", e="skipped") == 1
    assert "3 passed, 2 failed and 1 were skipped" in record_in(manual)
    assert record_in(manual).splitlines()[5:] == [
        "| 1 | failed | **No reason is known** for `d`. |",
        "| 1 | skipped | **No reason is known** for `e`. |",
        "| 1 | failed | Slow. |",
    ]


def test_the_readme_takes_its_figure_from_the_record(upstream, manual):
    upstream()
    readme = evidence.with_figures(evidence.README.read_text(), manual.read_text())
    assert "[4 passed, 1 failed and 1 were skipped](docs/internals/reliability.md#etcds-own-tests)" in readme


@pytest.mark.parametrize("word", ["a", "--resume", "--programs=/usr/bin"])
def test_only_a_whole_run_on_raftkv_is_recorded(upstream, capsys, word):
    with pytest.raises(SystemExit):
        upstream(word)
    assert "--write records only one whole run" in capsys.readouterr().err


def test_an_interrupted_run_is_not_recorded(upstream, manual):
    assert upstream(f=KeyboardInterrupt) == "Interrupted. Nothing was recorded."
    assert manual.read_text() == evidence.RECORDS.read_text()


def test_a_page_without_the_markers_is_rejected_before_any_test_runs(upstream, manual, tmp_path):
    manual.write_text("# Reliability\n")
    assert "the page needs these two lines" in upstream()
    assert not (tmp_path / "output").exists()

"""The report of a run in every format, and its exit code."""

from __future__ import annotations

import asyncio
import io
import json
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from rich.console import Console

from chaos import cli
from chaos.checkers.verdict import Result, Verdict, verdict
from chaos.harness import programs
from chaos.history import Counts
from chaos.report import text as report
from chaos.report.results import Injected, Report
from chaos.run import Options

PASSED = Verdict("register", "every key is linearizable", Result.PASSED, "3 keys")
FAILED = Verdict("watch", "no gap", Result.FAILED, "2 watchers", ("[w1] missed one",))
UNDECIDED = Verdict("append", "all there", Result.UNDECIDED, "nothing", ("no time",))


def a_report(*verdicts: Verdict) -> Report:
    return Report(
        "raftkv",
        "0.1.0",
        7,
        60.0,
        3,
        65.0,
        timeline=[Injected("cut", "leader", ["m2"], 1.5, 4.0, "how")],
        counts={"register": Counts(1234, 5, 6)},
        verdicts=list(verdicts),
    )


def test_a_run_passes_only_if_every_law_held() -> None:
    assert a_report(PASSED).passed
    assert not a_report(PASSED, FAILED).passed
    assert not a_report(PASSED, UNDECIDED).passed
    assert not a_report().passed


def test_the_plain_report_says_what_was_done_checked_and_found() -> None:
    text = report.plain(
        a_report(PASSED, FAILED, UNDECIDED), "python -m chaos --seed 7", {"histories and logs": "/tmp/x"}
    )
    for said in (
        "raftkv 0.1.0",
        "seed 7",
        "cut",
        "m2",
        "1,234",
        "FAILED",
        "UNDECIDED",
        "missed one",
        "no time",
        "/tmp/x",
    ):
        assert said in text
    assert text.splitlines()[-2:] == ["again: python -m chaos --seed 7", "histories and logs: /tmp/x"]
    assert "\x1b" not in text


def test_the_pretty_report_says_the_same() -> None:
    console = Console(file=io.StringIO(), width=200)
    report.print_pretty(console, a_report(PASSED, FAILED), "python -m chaos --seed 7", {})
    assert isinstance(console.file, io.StringIO)
    text = console.file.getvalue()
    for said in ("raftkv 0.1.0", "m2", "1,234", "no gap", "[w1] missed one", "python -m chaos --seed 7"):
        assert said in text


def test_the_json_report_can_be_read_back() -> None:
    found = json.loads(report.as_json(a_report(PASSED, FAILED), "python -m chaos --seed 7", ""))
    assert found["passed"] is False
    assert found["seed"] == 7
    assert found["timeline"][0]["on"] == ["m2"]
    assert found["counts"]["register"] == {"ok": 1234, "failed": 5, "unknown": 6}
    assert [each["result"] for each in found["verdicts"]] == ["passed", "FAILED"]
    assert found["directory"] is None


def test_long_evidence_is_cut() -> None:
    found = verdict("w", "law", "all", [f"fault {number}" for number in range(20)], limit=3)
    assert found.evidence == ("fault 0", "fault 1", "fault 2", "... and 17 more")


@pytest.mark.parametrize(("given", "code"), [((PASSED,), 0), ((PASSED, FAILED), 1), ((UNDECIDED,), 1)])
def test_the_exit_code_tells_the_verdict(
    given: tuple[Verdict, ...],
    code: int,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    tmp_path: Path,
) -> None:
    kept: list[Path] = []

    async def run(options: Options, _say: object, found: Report, publish: Callable[[Report], None]) -> None:
        await asyncio.sleep(0)
        kept.append(options.directory)
        for name in ("round-1", "m1"):
            (options.directory / name).mkdir()
        (options.directory / "m1" / "data.mdb").touch()
        found.verdicts += given
        publish(found)

    monkeypatch.setattr(cli, "run", run)
    monkeypatch.setattr(cli, "program_of", lambda *_: programs.Program("raftkv", "0", ("true",)))
    page = tmp_path / "page.html"
    assert cli.main(["--seed", "7", "--report", str(page)]) == code
    assert page.exists()
    (directory,) = kept
    assert (str(directory) in capsys.readouterr().out) == bool(code)
    assert directory.exists() == bool(code), "a success leaves nothing"
    if directory.exists():
        assert [path.name for path in directory.iterdir()] == ["round-1"], "the data is too large to keep unasked"
        shutil.rmtree(directory)


def test_what_is_kept_on_demand_is_kept_whole(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def run(options: Options, _say: object, found: Report, _publish: object) -> None:
        await asyncio.sleep(0)
        (options.directory / "m1").mkdir()
        found.verdicts.append(PASSED)

    monkeypatch.setattr(cli, "run", run)
    monkeypatch.setattr(cli, "program_of", lambda *_: programs.Program("raftkv", "0", ("true",)))
    assert cli.main(["--keep", str(tmp_path / "run")]) == 0
    assert (tmp_path / "run" / "m1").is_dir()


def test_an_interrupted_run_leaves_its_report(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def run(_options: Options, _say: object, found: Report, _publish: object) -> None:
        found.rounds, found.took_s = 3, 400.0
        found.verdicts.append(PASSED)
        raise asyncio.CancelledError

    monkeypatch.setattr(cli, "run", run)
    monkeypatch.setattr(cli, "program_of", lambda *_: programs.Program("raftkv", "0", ("true",)))
    page = tmp_path / "build" / "page.html"
    assert cli.main(["--minutes", "60", "--report", str(page)]) == cli.EXIT_INTERRUPTED
    assert "interrupted" in page.read_text()
    assert "3 rounds were judged" in capsys.readouterr().err

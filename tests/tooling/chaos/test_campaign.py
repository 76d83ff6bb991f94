"""The corruption campaign: its corruptions, its verdicts on real members, and its table."""

import json
import random
import tempfile
from pathlib import Path

import pytest

from chaos.campaign import cli, results, testbed
from chaos.campaign.model import Writer
from chaos.campaign.results import Outcome, Result
from chaos.cli import EXIT_CANNOT_RUN, EXIT_FAILED, EXIT_PASSED, EXIT_USAGE
from chaos.faults import corruption, disk
from chaos.faults.corruption import SECTOR_BYTES, Kind
from chaos.faults.disk import Damage, Moment, Part
from chaos.harness.programs import REPOSITORY
from chaos.report import record

DATABASE = "member/snap/data.mdb"


@pytest.mark.parametrize("kind", Kind)
def test_corruption_changes_the_chosen_sector_and_keeps_the_size(kind: Kind) -> None:
    for seed in range(50):
        rng = random.Random(seed)
        content, earlier = rng.randbytes(10_000), rng.randbytes(5_000)
        sector = rng.choice(corruption.nonzero_sectors(content))
        patch = corruption.corrupt(rng, kind, content, [sector], earlier, [b"another file"])
        assert patch is not None
        changed = content[: patch.offset] + patch.data + content[patch.offset + len(patch.data) :]
        assert len(changed) == len(content)
        assert changed[sector : sector + SECTOR_BYTES] != content[sector : sector + SECTOR_BYTES]
        if kind is Kind.LOST_WRITE:
            assert earlier.ljust(len(content), b"\0").startswith(patch.data, patch.offset)


def test_corruption_that_would_change_nothing_is_not_made() -> None:
    rng = random.Random(1)
    assert corruption.corrupt(rng, Kind.LOST_WRITE, b"same", [0], earlier=b"same") is None
    assert corruption.corrupt(rng, Kind.ZEROED_SECTOR, bytes(SECTOR_BYTES), [0]) is None


def test_every_file_is_corrupted_and_mostly_where_it_is_in_use(tmp_path: Path) -> None:
    names = (DATABASE, "member/snap/checkpoint", "member/wal/1.wal")
    contents = {tmp_path / name: random.Random(name).randbytes(2048) + bytes(100_000) for name in names}
    found = []
    for seed in range(100):
        for path, content in contents.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
        damage = disk.corrupt(random.Random(seed), tmp_path, {}, Moment.STOPPED)
        assert damage is not None
        assert [path for path, content in contents.items() if path.read_bytes() != content] == [tmp_path / damage.file]
        assert damage.in_use == (damage.offset < 2048)
        found.append(damage)
    assert {each.file for each in found} == set(names)
    assert {each.kind for each in found} == set(Kind)
    assert 80 < sum(each.in_use for each in found) < 100


@pytest.fixture
def change_values(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Every trial changes all stored values, and no comparison with peers can notice that before a read does."""

    def corrupt(_rng: random.Random, directory: Path, _earlier: disk.Image, _moment: Moment) -> Damage:
        content = disk.read_image(directory)[Path(DATABASE)]
        with (directory / DATABASE).open("r+b") as file:
            file.write(content.replace(b"balance=1000", b"balance=9000"))
        return Damage(Kind.FLIPPED_BITS, Part.DATABASE, DATABASE, 0, len(content), in_use=True)

    monkeypatch.setattr(disk, "corrupt", corrupt)
    monkeypatch.setattr(Writer, "_value", lambda _self, _key: b"balance=1000")
    monkeypatch.setattr(testbed, "_SETTINGS", [flag for flag in testbed._SETTINGS if "check" not in flag.lower()])
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


@pytest.mark.slow
@pytest.mark.crash
@pytest.mark.usefixtures("change_values")
def test_raftkv_repairs_changed_values(capsys: pytest.CaptureFixture[str]) -> None:
    code = cli.main(["--seed=1", "--first=2", "--trials=3", "--jobs=1", "-o", "json"])
    trials = json.loads(capsys.readouterr().out)["trials"]
    assert [trial["outcome"] for trial in trials] == [Outcome.REPAIRED] * 3, trials
    assert {trial["moment"] for trial in trials} == set(Moment)
    assert code == EXIT_PASSED


@pytest.mark.slow
@pytest.mark.crash
@pytest.mark.sources
@pytest.mark.usefixtures("change_values")
def test_changed_values_without_checksums_are_wrong_responses(capsys: pytest.CaptureFixture[str]) -> None:
    code = cli.main(["--subject=unchecked_records", "--seed=1", "--trials=1", "--jobs=1", "-o", "json"])
    (trial,) = json.loads(capsys.readouterr().out)["trials"]
    assert trial["outcome"] == Outcome.WRONG_RESPONSE, trial
    assert "balance=9000" in trial["evidence"]
    assert code == EXIT_FAILED


def test_trial_keeps_its_worst_outcome() -> None:
    result = Result(1, Moment.RUNNING, is_leader=True)
    for outcome in (Outcome.OPERATOR, Outcome.WRONG_RESPONSE, Outcome.REPAIRED):
        result.record(outcome, outcome.name)
    assert (result.outcome, result.evidence, result.passed) == (Outcome.WRONG_RESPONSE, "WRONG_RESPONSE", False)


def test_recording_one_subject_keeps_the_other(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(f"before\n{results.BEGIN}\n<!-- recorded: end -->\nafter\n")
    for subject, trials in (("etcd", "500"), ("raftkv", "1"), ("raftkv", "600")):
        results.write_column(page, subject, {"trials": trials})
    table = "| | raftkv | etcd |\n|---|--:|--:|\n| trials | 600 | 500 |"
    assert page.read_text() == f"before\n{results.BEGIN}\n{table}\n<!-- recorded: end -->\nafter\n"
    record.split(REPOSITORY / "docs" / "internals" / "reliability.md", results.BEGIN)


@pytest.mark.parametrize("arguments", ["--trials=0", "--jobs=x", "--control --write=page.md"])
def test_bad_arguments_are_rejected(arguments: str) -> None:
    with pytest.raises(SystemExit, match=f"^{EXIT_USAGE}$"):
        cli.main(arguments.split())


def test_page_without_markers_is_rejected_before_the_run(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    page = tmp_path / "page.md"
    page.write_text("text")
    assert cli.main([f"--write={page}"]) == EXIT_CANNOT_RUN
    assert "needs these two lines" in capsys.readouterr().err
    assert page.read_text() == "text"

"""The corruption campaign: its corruptions, its verdicts on real members, and its table."""

import json
import random
import re
import tempfile
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from chaos.campaign import cli, losses, rescue, results, testbed
from chaos.campaign.losses import Reported
from chaos.campaign.model import COUNTER, Model, Writer
from chaos.campaign.results import Outcome, Result
from chaos.cli import EXIT_CANNOT_RUN, EXIT_FAILED, EXIT_PASSED, EXIT_USAGE
from chaos.faults import corruption, disk
from chaos.faults.corruption import SECTOR_BYTES, Kind
from chaos.faults.disk import Damage, Moment, Part
from chaos.harness.admin import GaveUpError
from chaos.harness.member import Member
from chaos.harness.programs import REPOSITORY, Program
from chaos.report import record
from raftkv.client import KeyValue, Unavailable
from raftkv.pb import kv_pb2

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
    """Every trial changes all stored values, and no comparison with peers can notice that before a read does.

    The seeds start with a clean stop: after kill -9, a new cluster may return to a checkpoint without any values."""

    def corrupt(_rng: random.Random, directory: Path, _earlier: disk.Image, _moment: Moment) -> Damage:
        content = disk.read_image(directory)[Path(DATABASE)]
        with (directory / DATABASE).open("r+b") as file:
            file.write(content.replace(b"balance=1000", b"balance=9000"))
        return Damage(Kind.FLIPPED_BITS, Part.DATABASE, DATABASE, 0, len(content), in_use=True)

    monkeypatch.setattr(disk, "corrupt", corrupt)
    monkeypatch.setattr(Writer, "_value", lambda _self, _key: b"balance=1000")
    monkeypatch.setattr(testbed, "_CHECKS", ())
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


@pytest.mark.slow
@pytest.mark.crash
@pytest.mark.usefixtures("change_values")
def test_raftkv_repairs_changed_values(capsys: pytest.CaptureFixture[str]) -> None:
    code = cli.main(["--seed=3", "--case=one-of-3", "--trials=3", "--jobs=1", "-o", "json"])
    trials = json.loads(capsys.readouterr().out)["trials"]
    assert [trial["outcome"] for trial in trials] == [Outcome.REPAIRED] * 3, trials
    assert {trial["moment"] for trial in trials} == set(Moment)
    assert code == EXIT_PASSED


@pytest.mark.slow
@pytest.mark.crash
@pytest.mark.sources
@pytest.mark.usefixtures("change_values")
def test_changed_values_without_checksums_are_wrong_responses(capsys: pytest.CaptureFixture[str]) -> None:
    code = cli.main(["--subject=unchecked_records", "--seed=3", "--case=one-of-3", "--trials=1", "-o", "json"])
    (trial,) = json.loads(capsys.readouterr().out)["trials"]
    assert trial["outcome"] == Outcome.WRONG_RESPONSE, trial
    assert "balance=9000" in trial["evidence"]
    assert code == EXIT_FAILED


@pytest.mark.slow
@pytest.mark.crash
@pytest.mark.usefixtures("change_values")
def test_operator_runs_the_printed_command_of_a_single_member(capsys: pytest.CaptureFixture[str]) -> None:
    code = cli.main(["--seed=7", "--case=single", "--trials=1", "-o", "json"])
    (trial,) = json.loads(capsys.readouterr().out)["trials"]
    assert (trial["outcome"], code) == (Outcome.COMMAND_WITH_LOSS, EXIT_PASSED), trial


@pytest.mark.slow
@pytest.mark.crash
@pytest.mark.parametrize("user", ["root", "alice"])
def test_salvage_names_a_way_in_if_root_is_lost(monkeypatch, tmp_path, capsys, user: str) -> None:
    def corrupt(_rng: random.Random, directory: Path, _earlier: disk.Image, _moment: Moment) -> Damage:
        content = disk.read_image(directory)[Path(DATABASE)]
        with (directory / DATABASE).open("r+b") as file:
            file.write(re.sub(rf"(?<={user}..)\$2".encode(), b"??", content))  # the start of its password hash
        return Damage(Kind.FLIPPED_BITS, Part.DATABASE, DATABASE, 0, len(content), in_use=True)

    monkeypatch.setattr(disk, "corrupt", corrupt)
    monkeypatch.setattr(rescue, "_run", run := AsyncMock(wraps=rescue._run))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    cli.main(["--seed=7", "--case=single", "--trials=1", "-o", "json"])
    (trial,) = json.loads(capsys.readouterr().out)["trials"]
    assert trial["outcome"] == Outcome.COMMAND, trial
    assert ("--disable-auth" in run.call_args.args[1]) == (user == "root")


@pytest.mark.parametrize(
    ("revision", "changes", "reported", "outcome"),
    [
        (3, {}, Reported(), None),
        (3, {b"hit": None}, Reported(frozenset({b"hit"})), Outcome.COMMAND_WITH_LOSS),
        (3, {b"hit": None}, Reported(problems=["a page is unreadable"]), Outcome.COMMAND_WITH_LOSS),
        (3, {b"hit": None}, Reported(), Outcome.WRONG_RESPONSE),
        (3, {b"hit": 2}, Reported(frozenset({b"hit"})), Outcome.WRONG_RESPONSE),
        (3, {b"intact": None}, Reported(frozenset({b"intact"}), 1, ["any"]), Outcome.LOST_KEY),
        (2, {}, Reported(lost_entries=1), Outcome.COMMAND_WITH_LOSS),
        (2, {COUNTER: None}, Reported(frozenset({COUNTER}), 1), Outcome.COMMAND_WITH_LOSS),
        (2, {}, Reported(), Outcome.LOST_KEY),
    ],
)
def test_only_a_corrupt_key_may_be_lost_and_only_if_reported(revision, changes, reported, outcome) -> None:
    """`changes`: the revision whose value a key has instead."""

    def stored(kv: KeyValue) -> bytes:
        return kv_pb2.KeyValue(**kv._asdict()).SerializeToString() + bytes(100)

    model = Model()
    model.apply({COUNTER: b"1", b"intact": b"value", b"hit": b"old"})
    model.apply({COUNTER: b"2", b"hit": b"new"})
    model.acknowledged = 3
    content = b"".join(stored(event.kv) for event in model.events)
    found = {key: kv for key, kv in model.at(revision).items() if key not in changes}
    found |= {key: model.at(at)[key] for key, at in changes.items() if at}
    verdict = losses.judge(found, model, [losses.Database(content, content.replace(b"new", b"nex"))], reported)
    assert (verdict and verdict[0]) == outcome


@pytest.mark.parametrize(("probes", "is_broken"), [("++++", True), ("+++-", False), ("-", False)])
async def test_member_that_stays_ready_must_admit_calls(tmp_path, monkeypatch, probes: str, is_broken: bool) -> None:
    remaining = iter(probes)

    async def is_ready(_member: Member) -> bool:
        return next(remaining) == "+"

    async def reject(_key: str) -> None:
        raise Unavailable("outvoted")

    bed = testbed.Testbed(Program("raftkv", "", ()), tmp_path / "cluster")
    monkeypatch.setattr(testbed, "_is_ready", is_ready)
    monkeypatch.setattr(testbed, "_POLL_S", 0)
    monkeypatch.setattr(testbed, "_last_words", lambda _member: "")
    monkeypatch.setattr(bed, "client", lambda _members: nullcontext(SimpleNamespace(get=reject)))
    with pytest.raises(GaveUpError):
        await bed.until_served(Member(1, tmp_path), lambda client: client.get("any"))
    assert ("outvoted" in bed.rejected_while_ready) == is_broken


def test_trial_keeps_its_worst_outcome() -> None:
    result = Result("single", 1, Moment.RUNNING, is_leader=True)
    for outcome in (Outcome.OPERATOR, Outcome.WRONG_RESPONSE, Outcome.REPAIRED):
        result.record(outcome, outcome.name)
    assert (result.outcome, result.evidence, result.passed) == (Outcome.WRONG_RESPONSE, "WRONG_RESPONSE", False)


def test_recording_one_subject_keeps_the_other(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(f"before\n{results.BEGIN}\n<!-- recorded: end -->\nafter\n")
    for subject, trials in (("etcd", 500), ("raftkv", 1), ("raftkv", 600)):
        results.write_counts(page, subject, {"single": {"trials": trials}}, f"run {trials}")
    table = "| raftkv / etcd | single |\n|---|--:|\n| trials | 600 / 500 |\n\n- raftkv run 600\n- etcd run 500"
    assert page.read_text() == f"before\n{results.BEGIN}\n{table}\n<!-- recorded: end -->\nafter\n"
    record.split(REPOSITORY / "docs" / "internals" / "reliability.md", results.BEGIN)


@pytest.mark.parametrize("arguments", ["--trials=0", "--jobs=x", "--control --write=a", "--case=single --write=a"])
def test_bad_arguments_are_rejected(arguments: str) -> None:
    with pytest.raises(SystemExit, match=f"^{EXIT_USAGE}$"):
        cli.main(arguments.split())


def test_page_without_markers_is_rejected_before_the_run(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    page = tmp_path / "page.md"
    page.write_text("text")
    assert cli.main([f"--write={page}"]) == EXIT_CANNOT_RUN
    assert "needs these two lines" in capsys.readouterr().err
    assert page.read_text() == "text"

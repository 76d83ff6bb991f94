"""The rule by which a soak tells a leak from a warm-up, on synthetic series."""

import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from chaos.checkers import leaks
from chaos.checkers.leaks import MIB, Sample
from chaos.checkers.verdict import Result
from chaos.soak.soak import all_ran
from chaos.soak.usage import DATABASE, DESCRIPTORS, MEMORY, Turnover, Usage

HOUR_S = 3600


def series(mebibytes, seconds=HOUR_S, restarts=(), every_s=4) -> list[Sample]:
    """`mebibytes` is a function of the process's age. Bursts of up to 20 MiB come on top of it."""
    rng = random.Random(1)
    samples = []
    for at_s in range(0, seconds + 1, every_s):
        started_s = max((each for each in restarts if each <= at_s), default=0)
        value = 100 + mebibytes(at_s - started_s) + rng.choice((0, 0, rng.uniform(0, 20)))
        samples.append(Sample(at_s, 1 + started_s, int(value * MIB)))
    return samples


def result_of(samples: list[Sample]) -> Result:
    return leaks.check("m1", {MEMORY: samples}).result


def leak(age_s: float) -> float:
    return 15 * age_s / HOUR_S


def plateau(age_s: float) -> float:
    return min(age_s, 900) / 3


def sawtooth(age_s: float) -> float:
    return age_s % 250 / 4


@pytest.mark.parametrize(
    "shape",
    [lambda _: 0, plateau, sawtooth, lambda s: 200 * (1 - 0.5 ** (s / 200)), lambda s: -leak(s)],
    ids=["flat", "plateau", "sawtooth", "slowing", "shrinking"],
)
def test_bounded_use_passes(shape) -> None:
    assert result_of(series(shape)) is Result.PASSED


@pytest.mark.parametrize(
    "shape",
    [leak, lambda s: plateau(s) + leak(s), lambda s: sawtooth(s) + 2 * leak(s), lambda s: s // 600 * 5],
    ids=["steady", "after a warm-up", "under a sawtooth", "in steps"],
)
def test_a_leak_fails(shape) -> None:
    assert result_of(series(shape)) is Result.FAILED


def test_one_dip_is_not_taken_for_the_level() -> None:
    assert result_of(series(lambda s: -50 if 1300 < s < 1400 else 0)) is Result.PASSED


def test_restarts_do_not_hide_a_leak() -> None:
    assert result_of(series(leak, restarts=(1000, 2000, 3000))) is Result.UNDECIDED
    assert result_of(series(leak, 2 * HOUR_S, restarts=(HOUR_S,))) is Result.FAILED


def test_the_warm_up_after_a_restart_is_no_leak() -> None:
    assert result_of(series(plateau, 2 * HOUR_S, restarts=(HOUR_S,))) is Result.PASSED


@pytest.mark.parametrize("samples", [[], series(plateau, 1700), series(plateau, every_s=300)])
def test_too_few_samples_are_not_judged(samples: list[Sample]) -> None:
    found = leaks.check("m1", {MEMORY: samples})
    assert found.result is Result.UNDECIDED
    assert "too short to judge" in found.evidence[0]


def test_a_process_that_was_never_sampled_does_not_pass() -> None:
    assert leaks.check("m1", {}).result is Result.UNDECIDED


def test_the_evidence_names_only_what_leaks() -> None:
    descriptors = [Sample(at_s, 1, 40 + at_s // 120) for at_s in range(HOUR_S)]
    found = leaks.check("m1", {MEMORY: series(plateau), DESCRIPTORS: descriptors})
    assert found.evidence == ("descriptors: the floor rose by 10 after the warm-up; 4 would be tolerated",)


def test_a_feature_that_never_ran_does_not_pass() -> None:
    assert all_ran({"scrubs": 3, "logins": 1}, HOUR_S).result is Result.PASSED
    assert all_ran({"scrubs": 0, "logins": 1}, 60).result is Result.UNDECIDED
    found = all_ran({"scrubs": 0, "logins": 1}, HOUR_S)
    assert (found.result, found.evidence) == (Result.FAILED, ("no scrubs",))


def test_samples_show_what_a_process_takes(tmp_path: Path) -> None:
    script = "print(); input(); held = b'x' * (32 << 20), [open('/dev/null') for _ in range(7)]; print(); input()"
    with subprocess.Popen([sys.executable, "-uc", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        usage = Usage("child", lambda: child.pid, {DATABASE: tmp_path})
        for at_s in range(2):
            child.stdout.readline()
            usage.sample(at_s)
            (tmp_path / "file").write_bytes(os.urandom(MIB))
            os.write(child.stdin.fileno(), b"\n")
    usage.sample(2)  # it has exited
    rise = {resource: after.value - before.value for resource, (before, after) in usage.series.items()}
    assert rise[DESCRIPTORS] == 7
    assert rise[MEMORY] > 30 * MIB
    assert rise[DATABASE] > 0


def test_turnover_counts_files_that_come_and_go(tmp_path: Path) -> None:
    files = Turnover(tmp_path, "audit-*")
    for number in range(3):
        (tmp_path / f"audit-{number}").touch()
        (tmp_path / f"audit-{number - 1}").unlink(missing_ok=True)
        files.look()
        files.look()
    assert (files.created, files.deleted) == (3, 2)

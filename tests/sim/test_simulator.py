"""Runs are deterministic, regressions stay fixed, and planted bugs are found. `.ci/run seeds` tries new seeds."""

import gc
import os
import re
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from functools import partial
from multiprocessing import active_children
from pathlib import Path

import pytest

from chaos.workloads import WORKLOADS
from raftkv.api.http.health import HealthPages
from raftkv.server.conditions import Conditions
from raftkv.system.compiled import IS_COMPILED
from tests.sim import bugs, page, regressions
from tests.sim.__main__ import main
from tests.sim.disk import Disk
from tests.sim.faults import Fault, Nemesis
from tests.sim.machine import Machine
from tests.sim.monitors import Monitors
from tests.sim.operations import Operator
from tests.sim.record import Record, code_of
from tests.sim.runner import find_bugs, run_all
from tests.sim.scenario import INDEPENDENT_OPERATIONS, OPERATIONS, RECOVERIES, RESIZINGS, Focus, Scenario, draw
from tests.sim.shrinker import shrink
from tests.sim.simulation import Outcome, run
from tests.sim.uplink import Uplink
from tests.sim.world import World

ROOT = Path(__file__).parents[2]
CANDIDATE_SEEDS = range(1, 1201)
RUNS_PER_KIND = 3
JOBS = os.cpu_count() or 1

SAMPLE_BUGS = {
    "checksum_not_verified",
    "committed_by_minority",
    "elected_by_minority",
    "event_dropped",
    "index_ahead_of_data",
    "lease_alive_after_expiry",
    "log_not_synced",
    "quota_not_enforced",
    "read_from_any_member",
    "revocation_ignored",
}
"""Each breaks another promise. `make sim SIM=--bugs`, which runs every night, searches for all."""


def kinds_of(seed: int) -> set[str]:
    """The faults, operations and workloads that a seed draws, including the recovery at its end."""
    scenario = draw(seed)
    return {*(each.name for each in scenario.faults), *scenario.operations, *scenario.workloads, scenario.recovery} - {
        ""
    }


def choose_seeds() -> list[int]:
    """Few seeds that draw every kind RUNS_PER_KIND times, or as often as the candidates do. Consecutive seeds would
    miss the rare kinds."""
    candidates = {seed: kinds_of(seed) for seed in CANDIDATE_SEEDS}
    drawn = Counter(kind for kinds in candidates.values() for kind in kinds)
    missing = Counter({kind: min(count, RUNS_PER_KIND) for kind, count in drawn.items()})
    chosen = []
    while missing:
        best = max(candidates, key=lambda seed: len(candidates[seed] & missing.keys()))  # of equal ones, the lowest
        missing -= Counter(candidates.pop(best))
        chosen.append(best)
    return sorted(chosen)


def trace_of(seed: int, hash_seed: str) -> str:
    """The line with the trace hash of a run in a separate process."""
    command = [sys.executable, "-m", "tests.sim", "--seed", str(seed)]
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=True)
    return done.stdout.splitlines()[-1]


@pytest.mark.slow
def test_operator_actions_succeed() -> None:
    """Otherwise they would test nothing."""
    jobs = ("defragment", "compact", "move_leader", "large_writes", "quotas")
    outcome = run(
        replace(draw(1), operations=jobs, workloads=("register",), faults=(), old_data=False, recovery="", members=3)
    )
    assert not outcome.failure
    assert outcome.operations_done == set(jobs)


@pytest.mark.slow
@pytest.mark.parametrize("job", RESIZINGS)
def test_resizings_succeed(job: str) -> None:
    outcome = run(Scenario(1, (), ("register",), (job,), until_s=6.0))
    assert not outcome.failure
    assert outcome.operations_done == {job}


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "members"), [(1, 3), (2, 5), (3, 5)])
def test_members_that_lose_their_volumes_rejoin(seed: int, members: int) -> None:
    outcome = run(Scenario(seed, (), ("register",), ("lose_volumes",), members=members, until_s=6.0))
    assert not outcome.failure
    assert outcome.operations_done == {"lose_volumes"}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_no_safeguard_acts_in_ordinary_use(seed: int) -> None:
    scenario = draw(seed, Focus(faults="drop_packets"))
    assert scenario.is_ordinary
    assert not run(scenario).failure


@pytest.mark.slow
@pytest.mark.parametrize(("which", "warning"), [("first", "peer is not responding"), ("bulk", "check the MTU")])
def test_silent_connections_are_replaced(which: str, warning: str) -> None:
    lines: list[str] = []
    plan = (Fault(3.0, "silence_connections", (which,)),)
    assert not run(Scenario(1, plan, ("register",), (), until_s=11.0), lines.append).failure
    assert warning in "\n".join(lines)


def test_connections_share_an_uplink_equally() -> None:
    world = World(1)
    uplink, sent_s = Uplink(world, 100), {}

    def send(connection: str, message: str, size_bytes: int) -> None:
        uplink.send(connection, size_bytes, lambda: sent_s.update({message: world.now_s}))

    send("bulk", "large", 1000)
    send("bulk", "behind it", 50)
    world.at(1.0, send, "other", "beside it", 50)
    world.run(20.0)
    assert sent_s == pytest.approx({"beside it": 2.0, "large": 10.5, "behind it": 11.0})


@pytest.mark.slow
def test_corruptions_lead_to_repairs() -> None:
    """Otherwise they would test nothing. The second is aimed at a second member of three, so it hits the first."""
    plan = (
        Fault(2.5, "corrupt", ("10.0.0.2", "running", "flipped bits", "members")),
        Fault(6.0, "corrupt", ("10.0.0.1", "power cut", "zeroed sector", "WAL")),
    )
    lines: list[str] = []
    outcome = run(Scenario(1, plan, ("register",), (), settings=("--scrub-interval=1s",), until_s=7.0), lines.append)
    assert not outcome.failure
    repairs = re.findall(r"(\S+) warning: repaired corrupt data .* part=(\w+)", "\n".join(lines))
    assert repairs == [("10.0.0.2", "store"), ("10.0.0.2", "wal")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("members", "target", "loses_history"),
    [
        (1, "index", False),
        (1, "old event", True),
        (3, "own event", False),
        (3, "old event", True),
        (3, "old entry", False),
    ],
)
def test_corruptions_of_all_members_lead_to_a_salvage(members: int, target: str, loses_history: bool) -> None:
    state = "stopped" if members == 1 else "power cut"  # members that are stopped do not go down together
    plan = tuple(Fault(4.0, "corrupt_any", (f"10.0.0.{each + 1}", state, target)) for each in range(members))
    lines: list[str] = []
    outcome = run(Scenario(1, plan, ("register",), (), members=members, until_s=7.0), lines.append)
    assert not outcome.failure
    lost = re.findall(r"warning: salvaged the store.* lost_history_before=(\d+)", "\n".join(lines))
    assert {each != "0" for each in lost} == {loses_history}


@pytest.mark.slow
@pytest.mark.parametrize("bug", ["forgets_vote", "applies_uncommitted", "trusts_diverged_store"])
def test_the_cluster_recovers_from_what_triggers_a_bug_in_salvage(bug: str) -> None:
    lines: list[str] = []
    assert not run(replace(bugs.draw_with(f"salvage_{bug}", 1), bug=""), lines.append).failure
    assert "warning: salvaged the store" in "\n".join(lines)


@pytest.mark.slow
@pytest.mark.parametrize(("members", "operations"), [(1, ("add_learner",)), (2, ())], ids=["learner", "two voters"])
def test_a_corrupt_wal_is_salvaged_if_running_peers_are_no_quorum(members: int, operations: tuple[str, ...]) -> None:
    plan = (Fault(6.0, "corrupt_any", ("10.0.0.1", "power cut", "old entry")),)
    lines: list[str] = []
    outcome = run(Scenario(1, plan, ("register",), operations, members=members, until_s=8.0), lines.append)
    assert not outcome.failure
    log = "\n".join(lines)
    assert "10.0.0.2 info: published" in log.partition("corrupt any")[0]
    assert "10.0.0.1 warning: salvaged the store" in log


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("kept_entries", [20, 5000], ids=["snapshot", "appends"])
@pytest.mark.parametrize(("members", "keepers", "away"), [(3, "1", "3"), (5, "13", "45")])
def test_a_rollback_does_not_cost_the_only_copy_of_writes(
    members: int, keepers: str, away: str, kept_entries: int, seed: int
) -> None:
    """Member 2 forgets the writes that it acknowledged with `keepers`, and then forms a majority with `away`."""
    keeping, absent = ("+".join(f"10.0.0.{number}" for number in numbers) for numbers in (keepers, away))
    plan = (
        Fault(2.5, "partition", (absent, 7.29999)),  # outlasts the connections, and the appends in them
        Fault(2.6, "restore_volume", ("10.0.0.2", 7.3)),
        Fault(9.8, "partition", (keeping, 6.0)),
    )
    lines: list[str] = []
    settings = (f"--snapshot-catchup-entries={kept_entries}",)
    outcome = run(
        Scenario(seed, plan, ("register",), (), members=members, settings=settings, until_s=19.0), lines.append
    )
    assert not outcome.failure
    log = "\n".join(lines)
    assert set(re.findall(r"10.0.0.(\d) warning: this member has committed other entries", log)) == set(keepers)
    assert "repairing from peers" not in log
    assert "raising CORRUPT alarm" in log


def test_overtaken_directory_sync_does_not_revert_names(tmp_path: Path) -> None:
    """Even if a file was created and removed again, so that the names equal the earlier ones."""
    disk = Disk(World(1), "disk", tmp_path / "disk")
    before, made, removed = ({"a": 0}, {"a": 0, "b": 0}, {"a": 0})
    disk._names = [made, removed]
    disk._on_names_synced(before)
    assert disk._names == [made, removed]


@pytest.mark.slow
def test_unexpected_exit_of_a_newly_joined_member_fails_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    remove = Operator._remove_other_than

    async def fail_first(operator: Operator, new: Machine) -> None:
        new._check_exit("failed", RuntimeError("unexpected exit"), new.disk.errors)
        await remove(operator, new)

    monkeypatch.setattr(Operator, "_remove_other_than", fail_first)
    fault_free = replace(
        draw(1), operations=("replace_member",), workloads=("register",), faults=(), old_data=False, recovery=""
    )
    assert "unexpected exit" in run(replace(fault_free, members=3, until_s=12.0)).failure


@pytest.mark.slow
@pytest.mark.parametrize("probes_know", [True, False])
def test_outvoted_member_must_not_be_ready(monkeypatch: pytest.MonkeyPatch, probes_know: bool) -> None:
    watch_readiness = Monitors.watch_readiness

    def outvote_briefly(monitors: Monitors, node, routes) -> None:
        watch_readiness(monitors, node, routes)
        if node.config.name == "10.0.0.1":
            node.divergence.outvoted.emit(True)
            node.loop.call_later(1.0, node.divergence.outvoted.emit, False)

    def uninformed_pages(node) -> HealthPages:
        pages = HealthPages(node)
        pages._conditions = Conditions()
        return pages

    monkeypatch.setattr(Monitors, "watch_readiness", outvote_briefly)
    if not probes_know:
        monkeypatch.setattr("tests.support.probes.HealthPages", uninformed_pages)
    failure = run(Scenario(1, (Fault(3.0, "stop", ("10.0.0.2",)),), ("register",), (), until_s=4.0)).failure
    assert not failure if probes_know else "passes /readyz although it rejects calls" in failure


@pytest.mark.slow
def test_same_seed_gives_same_trace_in_another_process() -> None:
    assert any(each.name == "corrupt" for each in draw(7).faults)
    assert trace_of(7, "1") == trace_of(7, "2")


@pytest.mark.skipif(not IS_COMPILED, reason="not applicable without compiled modules: make test COMPILED=1")
@pytest.mark.parametrize("seed", range(20, 25))
def test_compiled_modules_give_the_same_trace_as_their_sources(seed: int) -> None:
    """`trace_of` runs the sources."""
    assert run(draw(seed)).trace_hash in trace_of(seed, "1")


@pytest.mark.parametrize("seed", [1, 2])
def test_invariants_hold(seed: int) -> None:
    outcome = run(draw(seed))
    assert not outcome.failure, f'reproduce with: make sim SIM="--seed {seed}"\n{outcome.failure}\n{outcome.trace}'


@pytest.mark.slow
@pytest.mark.parametrize("name", regressions.names())
def test_regression_scenario_passes(name: str) -> None:
    outcome = run(regressions.load(name))
    assert not outcome.failure, (
        f'reproduce with: make sim SIM="--regression {name}"\n{outcome.failure}\n{outcome.trace}'
    )


@pytest.mark.slow
def test_idle_workers_exit() -> None:
    """Otherwise they would keep the descriptors that they inherited open."""
    before = set(active_children())
    assert len(list(run_all(map(draw, [1, 2]), 2))) == 2
    assert set(active_children()) <= before


def test_chosen_seeds_draw_every_kind_of_fault_and_operation() -> None:
    methods = {name for name in vars(Nemesis) if not name.startswith("_")} - {"schedule", "heal"}
    faults = methods - {"corrupt_all", "silence_connections"}  # only scripts and planted bugs have these
    operations = {*OPERATIONS, *INDEPENDENT_OPERATIONS, *RESIZINGS, *RECOVERIES, "lose_volumes"}
    runs = Counter(kind for seed in choose_seeds() for kind in kinds_of(seed))
    assert set(runs) == faults | operations | set(WORKLOADS)
    assert min(runs.values()) >= RUNS_PER_KIND


@pytest.mark.slow
def test_more_seeds() -> None:
    for outcome in run_all(map(draw, choose_seeds()), JOBS):
        assert not outcome.failure, f'make sim SIM="--seed {outcome.scenario.seed}"\n{outcome.failure}'


@pytest.mark.slow
@pytest.mark.sources
def test_planted_bugs_are_found() -> None:
    outcomes = find_bugs(sorted(SAMPLE_BUGS), range(1, 151), partial(run_all, jobs=JOBS))
    assert {each.scenario.bug for each in outcomes if each.failure} == SAMPLE_BUGS


@pytest.mark.sources
def test_every_planted_bug_can_be_planted() -> None:
    """The attributes that it patches still exist in raftkv."""
    for name in bugs.load():
        with bugs.planted(name):
            pass


@pytest.mark.nightly
@pytest.mark.sources
def test_failing_scenario_is_shrunk() -> None:
    failed = next(each for seed in range(1, 31) if (each := run(bugs.draw_with("event_dropped", seed))).failure)
    shrunk = shrink(failed)
    assert shrunk.failure
    assert len(shrunk.scenario.faults) <= 1
    assert shrunk.scenario.until_s < failed.scenario.until_s
    assert run(Scenario.from_json(shrunk.scenario.to_json())).trace_hash == shrunk.trace_hash


def test_the_page_gets_the_totals_of_a_search(tmp_path: Path) -> None:
    path = tmp_path / "page.md"
    path.write_text(f"before\n{page.SEEDS}\n<!-- recorded: end -->\nafter\n")
    first = Record(tmp_path / "here" / "abc.jsonl")
    for seed in (1, 2, 3, 7):
        first.add(Outcome(draw(seed), simulated_s=3600, calls=5 + seed))
    page.write_seeds(path, first, "make sim")
    assert "**4 seeds, 4.0 simulated hours, none failed.**" in path.read_text()
    assert "33 client calls were checked. Seeds 1..3, 7..7." in path.read_text()


@pytest.mark.parametrize(("failure", "code"), [("it broke", 1), ("", 0)])
def test_a_resumed_search_repeats_the_seeds_that_failed(failure, code, tmp_path, monkeypatch):
    path = tmp_path / "page.md"
    path.write_text(f"{page.SEEDS}\n<!-- recorded: end -->\n{page.BUGS}\n<!-- recorded: end -->\n")
    record = Record(tmp_path / "record.jsonl")
    record.add(Outcome(draw(1)))
    record.add(Outcome(draw(2), "it broke"))
    monkeypatch.setattr("tests.sim.__main__.run_all", lambda drawn, jobs: (Outcome(each, failure) for each in drawn))
    monkeypatch.setattr(Record, "for_current_sources", lambda: record)
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr("sys.argv", ["sim", "--seeds=1", f"--write={path}"])
    assert main() == code
    assert [(run.seed, run.failure) for run in record.runs()] == [(1, ""), (2, failure)]


def test_interrupted_search_resumes(tmp_path: Path) -> None:
    def pretend(scenarios):
        for scenario in scenarios:
            yield Outcome(scenario, "it broke" if scenario.seed == 2 else "", simulated_s=10, calls=5)

    path = tmp_path / "record.jsonl"
    first = Record(path).resumed(pretend)(map(draw, range(1, 100)))
    assert [next(first).scenario.seed for _ in range(3)] == [1, 2, 3]
    with path.open("a") as file:
        file.write('["", 4, "", 10')  # the process was killed while it wrote this
    record = Record(path)
    assert [each.scenario.seed for each in record.resumed(pretend)(map(draw, range(1, 6)))] == [2, 4, 5]
    assert [(run.seed, run.failure) for run in Record(path).runs()] == [
        (1, ""),
        (2, "it broke"),
        (3, ""),
        (4, ""),
        (5, ""),
    ]


def test_source_digest_ignores_comments() -> None:
    first = '"""Text."""\nN = 1\n"""What it is."""\n\n\ndef f():\n    """Text."""\n    return "a"  # why\n'
    second = 'N = 1\ndef f():\n    # another reason\n    return "a"\n'
    third = 'N = 1\ndef f():\n    return "b"\n'
    assert "".join(code_of(first)).split() == "".join(code_of(second)).split()
    assert "".join(code_of(first)) != "".join(code_of(third))


@pytest.mark.slow
def test_run_imports_nothing_that_the_source_digest_excludes() -> None:
    program = """
import sys
from dataclasses import replace
from tests.sim.record import _NEVER_RUN
from tests.sim.scenario import RECOVERIES, draw
from tests.sim.simulation import run

for recovery in RECOVERIES:
    assert not run(replace(draw(1), recovery=recovery)).failure
print([name for name in sys.modules if f"{name.replace('.', '/')}/".startswith(_NEVER_RUN)])
"""
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


@pytest.mark.slow
def test_runs_do_not_leak_memory() -> None:
    """A worker performs thousands of runs."""
    run(draw(1))
    run(draw(1))
    before = gc.get_freeze_count()
    run(draw(1))
    run(draw(1))
    assert gc.get_freeze_count() < before + 2000

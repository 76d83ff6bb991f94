"""Four laws of `raftkv salvage`, over generated histories, damage, and choices of sources.

1. Another source never makes the result worse: a key that was right stays right.
2. "Whole" means the newest state of which any source shows a trace.
3. A deleted key never returns unreported, nor does an old value.
4. A key with a lease ends with it.

Sources of different histories have no common truth, so they are rejected. Those of one history are rejected only if
damage has destroyed the evidence.
"""

from __future__ import annotations

import shutil
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest

from chaos.faults.corruption import Kind, corrupt, nonzero_sectors
from raftkv.errors import StartError
from raftkv.state.mvcc.codec import KeyState
from raftkv.state.mvcc.store import Store
from raftkv.state.salvage.replay import Losses
from raftkv.storage.backend.schema import Meta, pack_lease_id, pack_lease_key
from raftkv.storage.backend.snapshot.saved_store import SavedStore
from raftkv.storage.wal.reader import data_end
from raftkv.tools.snapshot.salvage import salvage_snapshot
from raftkv.tools.snapshot.salvage_sources import Source
from tests.support.histories import Left, Life, Step
from tests.support.salvage import store_file, wal_file, zero_pages

CASES_PER_LIFE = 20
CI_SEEDS = (0, 3, 4, 5, 16, 29, 45, 52, 60, 82)
"""Each of them has found a fault."""
WARNINGS_OF_OLD_KEYS = (
    "end of the WAL is lost",
    "last writes may be lost",
    "not every lost key",
    "unknown which entries",
)


class Result(NamedTuple):
    values: dict[bytes, bytes]
    losses: Losses

    @property
    def is_whole(self) -> bool:
        return not any(self.losses.rank)


def salvaged(sources: list[Left], work: Path) -> Result | StartError:
    work.mkdir()
    try:
        report = salvage_snapshot([Source(each.path) for each in sources], work / "result.db", work)
        with SavedStore(work / "result.db") as saved:
            store = Store(saved.tables)
            store.load(saved.txn)
            live = [each for each in store.states(saved.txn, b"\0", b"\0") if each.version]
            check_attached(saved, [each for each in live if each.lease])
        return Result({each.key: each.value for each in live}, report.losses)
    except StartError as rejection:
        return rejection
    finally:
        shutil.rmtree(work)


# --- damage -----------------------------------------------------------------------------------------------------------


def damaged(rng: Random, left: Left, copy: Path) -> Left:
    is_directory = left.path.is_dir()
    (shutil.copytree if is_directory else shutil.copyfile)(left.path, copy)
    store = store_file(copy) if is_directory else copy
    for _ in range(rng.choice((1, 1, 2))):
        draw = rng.random()
        if is_directory and draw < 0.05:
            rng.choice((wal_file(copy), store.with_name("checkpoint"), store)).write_bytes(b"")
        elif is_directory and draw < 0.3:
            hit(rng, wal_file(copy), rng.choice((1, 1, 4)))
        elif draw < 0.45:
            zero_pages(store, Meta.CONSISTENT_INDEX)
        elif draw < 0.6 and left.committed.keys:
            zero_pages(store, rng.choice(sorted(left.committed.keys)))  # its events, and its records in the indexes
        else:
            hit(rng, store, rng.choice((1, 1, 4, 40)))
    return left._replace(path=copy)


def hit(rng: Random, path: Path, times: int) -> None:
    content = bytearray(path.read_bytes())
    sectors = nonzero_sectors(used := bytes(content[: data_end(bytes(content))]))
    for _ in range(times):
        if patch := corrupt(rng, rng.choice(list(Kind)), used, sectors):
            content[patch.offset : patch.offset + len(patch.data)] = patch.data
    path.write_bytes(content)


# --- the laws ---------------------------------------------------------------------------------------------------------


def newest(sources: list[Left]) -> Step:
    return max((each.last for each in sources), key=lambda each: (each.entry.term, each.entry.index))


def are_one_history(sources: list[Left]) -> bool:
    return set(newest(sources).trail()) >= {each.committed for each in sources}


def check_whole(result: Result, truth: Step) -> None:
    if not result.losses.has_live_data:
        assert result.values == truth.values


def check_reported(result: Result, truth: Step) -> None:
    losses = result.losses
    is_warned = losses.entries or any(text in each for text in WARNINGS_OF_OLD_KEYS for each in losses.problems)
    wrong = {key for key in {*result.values, *truth.values} if result.values.get(key) != truth.values.get(key)}
    assert is_warned or wrong <= {*losses.keys, *losses.unconfirmed_keys}
    assert not set(losses.keys) & set(result.values)


def check_attached(saved: SavedStore, leased: list[KeyState]) -> None:
    assert dict(saved.tables.lease_keys.items(saved.txn)) == dict(pack_lease_key(it.lease, it.key) for it in leased)
    assert {pack_lease_id(each.lease) for each in leased} <= dict(saved.tables.leases.items(saved.txn)).keys()


def check_no_worse(fewer: Result, more: Result, known: Step, truth: Step) -> None:
    """`known`: the newest state of the fewer sources. If a later request may have written a key, its old value is not
    current any more as far as anyone can tell, so the key may be reported as lost. The same goes for the last
    entry of a WAL, which a later leader may have replaced."""
    shared = set(known.trail()[: -1 if truth.entry.term > known.entry.term else None])
    later = {key for step in truth.trail() if step not in shared for key in step.named}
    right = {key for key, value in fewer.values.items() if truth.values.get(key) == value}
    worse = {key for key in right if more.values.get(key) != fewer.values[key]}
    assert not worse - (later & set(more.losses.keys)), worse - later


def check_case(rng: Random, life: Life, work: Path) -> None:
    chosen = [rng.choice(life.left)]
    related = [each for each in life.left if are_one_history([*chosen, each])]
    chosen += [rng.choice(related if rng.random() < 0.8 else life.left) for _ in range(rng.choice((1, 1, 2)))]
    is_damaged = [rng.random() < 0.65 for _ in chosen]
    work.mkdir()
    sources = [
        damaged(rng, each, work / f"source-{number}") if is_damaged[number] else each
        for number, each in enumerate(chosen)
    ]
    fewer_sources = sources[:-1]
    rng.shuffle(sources)
    fewer, more = salvaged(fewer_sources, work / "fewer"), salvaged(sources, work / "more")
    for given, result, has_damage in ((fewer_sources, fewer, any(is_damaged[:-1])), (sources, more, any(is_damaged))):
        if isinstance(result, StartError):
            assert has_damage or not are_one_history(given), result
            assert not ("different" in result.text and are_one_history(given)), result
        elif not are_one_history(given):
            assert has_damage
            assert result.losses.has_live_data or result.values in [each.last.values for each in given]
        else:
            check_whole(result, newest(given))
            check_reported(result, newest(given))
    if isinstance(fewer, Result) and isinstance(more, Result) and are_one_history(sources):
        check_no_worse(fewer, more, newest(fewer_sources), newest(sources))
        if fewer.is_whole and not is_damaged[-1]:
            assert more.is_whole
    shutil.rmtree(work)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "cases"),
    [
        (9, 3),
        *(pytest.param(each, CASES_PER_LIFE, marks=pytest.mark.slow) for each in CI_SEEDS),
        *(pytest.param(each, CASES_PER_LIFE, marks=pytest.mark.nightly) for each in range(100) if each not in CI_SEEDS),
    ],
)
def test_the_laws_hold(seed: int, cases: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("secrets.randbits", Random(seed).getrandbits)  # data ids
    life = Life(Random(seed), tmp_path)
    for case in range(cases):
        print(f"case {case}")
        check_case(Random(f"{seed}/{case}"), life, tmp_path / f"case-{case}")
    shutil.rmtree(tmp_path)

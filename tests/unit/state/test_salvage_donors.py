"""What a salvage takes from another store, depending on what the two results say about themselves.

The stores are real. Their losses are stated, because real corruption causes several at once.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.state.mvcc.store import Store
from raftkv.state.salvage import merge
from raftkv.state.salvage.choice import Salvaged, salvage_one
from raftkv.state.salvage.evidence import Part, find_mismatch
from raftkv.state.salvage.replay import Losses
from raftkv.storage.backend.backend import Backend
from tests.unit.state.apply.support import Machine, Request, delete, grant, put
from tests.unit.state.test_salvage import NO_LOG, gaps_of

NO_LOSSES = Losses(0, [], [], 0)


class Pair:
    """Our store, which does not know all its keys, and a donor that has lost nothing."""

    def __init__(self, directory: Path, ours: list[Request], theirs: list[Request]) -> None:
        self._directory = directory
        self.ours = self._result("ours", ours)
        self.ours.source.knows_all_keys = False
        self.theirs = self._result("theirs", theirs)

    def _result(self, name: str, requests: list[Request]) -> Salvaged:
        with closing(Machine()) as machine:
            machine.apply(*requests)
            gaps = gaps_of(machine, self._directory / f"{name}.db")
        source = SimpleNamespace(index=5, revision=9, knows_all_keys=True, incomplete_tables=[], lost_values={})
        return salvage_one(gaps, [gaps], NO_LOG, self._directory / name)._replace(source=source, losses=NO_LOSSES)

    def merge(self) -> tuple[dict[bytes, bytes], Losses]:
        """Returns the live keys with their values, and what is still lost."""
        log = NO_LOG._replace(entries={6: None})
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(merge, "salvage_one", lambda *_: self.theirs)
            losses = merge.merge(self.ours, [self.ours.source, self.theirs.source], log, self._directory)
        with closing(Backend.open(self.ours.store_dir)) as backend:
            states = Store(backend.tables).states(backend.read(), b"\0", b"\0")
            return {each.key: each.value for each in states if each.version}, losses


def test_a_key_of_a_complete_donor_is_confirmed(tmp_path: Path) -> None:
    values, losses = Pair(tmp_path, [put(b"a")], [put(b"b")]).merge()
    assert values == {b"a": b"v", b"b": b"v"}
    assert not losses.has_live_data


@pytest.mark.slow
@pytest.mark.parametrize(
    ("result", "source"),
    [
        ({"revisions_at_gaps": {3: 1}}, {}),
        ({"losses": NO_LOSSES._replace(entries=1)}, {}),
        ({}, {"index": None}),
        ({}, {"knows_all_keys": False}),
    ],
    ids=["gap before our position", "lost entries", "unknown position", "unknown keys"],
)
def test_a_key_of_a_donor_that_may_have_missed_a_write_is_unconfirmed(
    tmp_path: Path, result: dict[str, Any], source: dict[str, Any]
) -> None:
    pair = Pair(tmp_path, [put(b"a")], [put(b"b")])
    pair.theirs = pair.theirs._replace(**result)
    vars(pair.theirs.source).update(source)
    values, losses = pair.merge()
    assert b"b" in values
    assert losses.unconfirmed_keys == (b"b",)


def test_a_store_that_knows_all_its_keys_takes_only_lost_ones(tmp_path: Path) -> None:
    pair = Pair(tmp_path, [put(b"a", b"")], [put(b"a"), put(b"deleted since")])
    pair.ours = pair.ours._replace(losses=NO_LOSSES._replace(keys=[b"a"]))
    pair.ours.source.knows_all_keys = True
    assert pair.merge()[0] == {b"a": b"v"}


def test_a_tombstone_of_the_donor_is_no_value(tmp_path: Path) -> None:
    assert Pair(tmp_path, [put(b"a")], [put(b"b"), delete(b"b")]).merge()[0] == {b"a": b"v"}


def test_a_value_that_the_donor_has_lost_too_stays_lost(tmp_path: Path) -> None:
    pair = Pair(tmp_path, [put(b"a", b"")], [put(b"a", b"")])
    losses = NO_LOSSES._replace(keys=[b"a"])
    pair.ours = pair.ours._replace(losses=losses)
    pair.theirs = pair.theirs._replace(losses=losses)
    assert pair.merge()[1].keys == [b"a"]


@pytest.mark.parametrize(("incomplete_tables", "is_taken"), [([], False), (["leases"], True)])
def test_a_missing_lease_counts_as_revoked_only_if_no_lease_is_lost(
    tmp_path: Path, incomplete_tables: list[str], is_taken: bool
) -> None:
    pair = Pair(tmp_path, [put(b"a")], [grant(7), put(b"b", lease=7)])
    pair.ours.source.incomplete_tables = incomplete_tables
    assert (b"b" in pair.merge()[0]) is is_taken


@pytest.mark.parametrize(("exact_revision", "value"), [(2, b""), (1, b"theirs")])
def test_a_lower_revision_rules_out_a_value_only_if_it_is_exact(
    tmp_path: Path, exact_revision: int, value: bytes
) -> None:
    pair = Pair(tmp_path, [put(b"b"), put(b"a", b"")], [put(b"a", b"theirs")])
    pair.ours = pair.ours._replace(losses=NO_LOSSES._replace(keys=[b"a"]))
    pair.ours.source.lost_values = {b"a": 3}
    pair.theirs = pair.theirs._replace(exact_revision=exact_revision)
    assert pair.merge()[0][b"a"] == value


@pytest.mark.parametrize(("hashes", "is_rejected"), [((7, 8), True), ((7, 7), False), ((0, 8), False), ((7, 0), False)])
def test_a_store_with_another_state_hash_is_no_donor(
    tmp_path: Path, hashes: tuple[int, int], is_rejected: bool
) -> None:
    """A hash of 0 is unknown."""
    with closing(Machine()) as machine:
        machine.apply(put(b"a"))
        gaps = gaps_of(machine, tmp_path / "copy")
    parts = [Part.of_store(tmp_path / name, gaps) for name in ("ours", "theirs")]
    for part, state_hash in zip(parts, hashes, strict=True):
        part.state_hash = state_hash
        part.data_ids = {1: 1}  # a witness
    mismatch = find_mismatch(parts)
    assert (mismatch and mismatch.reason) == ("they have different states after entry 1" if is_rejected else None)

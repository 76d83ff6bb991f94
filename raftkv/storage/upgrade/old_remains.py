"""The records of a corrupt store of format 1 or 2. It has no checksums, so whatever is in its trees counts."""

from __future__ import annotations

from collections.abc import Iterator

from raftkv.storage.backend.checksums import UNKNOWN_PREVIOUS
from raftkv.storage.backend.integrity.leaves import Leaves
from raftkv.storage.backend.integrity.remains import Found, Remains
from raftkv.storage.backend.schema import SCHEMA_VERSION
from raftkv.storage.backend.table import Record


def in_own_format(remains: Remains) -> Remains:
    """The same commit, with a reader for the format that it has."""
    if remains.version == SCHEMA_VERSION:
        return remains
    return _OldRemains(remains.path, remains.metas, remains.position, may_be_outdated=remains.may_be_outdated)


class _OldRemains(Remains):
    def events(self) -> Iterator[tuple[bytes, bytes, bytes]]:
        return ((revision, event, UNKNOWN_PREVIOUS) for revision, event in self.records("events"))

    def earlier_records(self, table: str) -> Iterator[Record]:
        return iter(())

    def large_values(self) -> Iterator[bytes]:
        return iter(())

    def _find_leaves(self, leaves: Leaves, table: str) -> Found:
        return self._read_leaves(leaves, table, leaves.of_tree(self._tree(table)))

    def _deficit(self, table: str, found: Found) -> int | None:
        tree = self._trees.get(table.encode("ascii"))
        return 0 if tree is not None and tree.entries == found.records else None

    def _verified(self, leaves: Leaves, table: str, number: int) -> dict[bytes, bytes]:
        self.on_page(leaves.page_bytes)
        return dict(leaves.candidates(number))

    def _value(self, table: str, raw: bytes) -> bytes:
        return raw

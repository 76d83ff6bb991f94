"""The terms of a generation's log, which prove across a gap that another generation continues it.

Every store records where its last terms began, and the random name of their first requests (state/apply/lineage.py).
A restore deletes these records, and a recreated cluster has others. A generation has them unencrypted, in two places:

- The manifest of a base has those of its store.
- A *mark* has what the log adds later. It is an empty file, and is written before the entry that it describes. A term's
  number is not enough: a member that is forced to continue alone may use it again, for other entries.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.state.apply.lineage import Lineage, TermStart, request_checksum

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from raftkv.raft.types import Entry
    from raftkv.tools.backup.position import Position

TRACED: Final = TermStart(0, 0, 0, 0)
"""The mark that the other marks are complete, in a generation whose manifests have no terms (tracing.py)."""


def marks_of(before: Position, entries: Iterable[Entry]) -> Iterator[TermStart]:
    """A mark for each entry that begins a term, and for each that may be the first request of one. The second kind has
    its own term as `previous_term`."""
    term, has_request = before.term, bool(before.batch)
    for entry in entries:
        if entry.term != term or (entry.data and not has_request):
            yield TermStart(entry.index, entry.term, term, request_checksum(entry))
        term, has_request = entry.term, bool(entry.data)


def mark_name(generation: str, mark: TermStart) -> str:
    return f"{generation}/term-{mark.first_index:020}-{mark.term}-{mark.previous_term}-{mark.first_request}"


def merged(records: Iterable[TermStart]) -> list[TermStart]:
    """One record for each term, ascending, from the manifests and marks of one history."""
    found: dict[int, TermStart] = {}
    for each in sorted(records, key=lambda each: (each.first_index, not each.first_request)):
        if each.term != each.previous_term:
            found.setdefault(each.term, each)
        elif each.term in found and not found[each.term].first_request:
            found[each.term] = found[each.term]._replace(first_request=each.first_request)
    return list(found.values())


def is_prefix(terms: list[TermStart], end: int, later_terms: list[TermStart], later_end: int) -> bool:
    """Whether the second log is proven to have every entry of the first. Each is given by its terms and last index."""
    assert all((terms, later_terms)), "without terms nothing is proven"
    own, later = Lineage.of_starts(terms), Lineage.of_starts(later_terms)
    return own.is_prefix((end, terms[-1].term), later, (later_end, later_terms[-1].term))

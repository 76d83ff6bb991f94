"""The events in Inspect.Cluster: what the members have witnessed, as one list."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from raftkv.display import units
from raftkv.observability.health.readings import repairs
from raftkv.pb import inspect_pb2, peer_pb2
from raftkv.server.repair import history
from raftkv.server.timeline.contacts import sentences
from raftkv.server.timeline.events import LINK, merged
from raftkv.server.timeline.witness import REMOVED

if TYPE_CHECKING:
    from collections.abc import Iterator

    from raftkv.api.inspect.relay import Relay
    from raftkv.observability.health.view import ClusterView, MemberView


def timeline(view: ClusterView, relay: Relay) -> Iterator[inspect_pb2.TimelineEvent]:
    """The events in all reports, the newest first, with their times converted to this member's clock."""
    records = list(_records(view, relay))
    events = merged(each for each in records if each.kind != LINK)
    links = _link_events(view, [each for each in records if each.kind == LINK], events)
    # A member has no name yet when it is added.
    names = {f"{each.id:x}": each.name for each in view.members}
    for event in sorted((*links, *events), key=lambda each: -each.time):  # in a tie, a link follows its cause
        subject, space, rest = event.text.partition(" ")
        text = f"{names.get(subject, subject)}{space}{rest}"
        yield inspect_pb2.TimelineEvent(time=event.time, kind=event.kind, text=text)


def _records(view: ClusterView, relay: Relay) -> Iterator[peer_pb2.WitnessedEvent]:
    """Each once: most are in every report."""
    seen: set[tuple[int, float, str]] = set()
    for member in view.members:
        for event in (*member.report.events, *_repair_events(member)) if member.report is not None else ():
            witness = event.witness or member.id
            if (identity := (witness, event.time, event.key or event.text)) not in seen:
                seen.add(identity)
                event.time -= relay.clock_ahead_s(witness)
                yield event


def _link_events(
    view: ClusterView, records: list[peer_pb2.WitnessedEvent], events: list[peer_pb2.WitnessedEvent]
) -> Iterator[peer_pb2.WitnessedEvent]:
    """The links of a removed member count until its removal. Those who learn of it late think that they lost it."""
    names = {f"{each.id:x}": each.name for each in view.members}
    until_s = dict.fromkeys(names, inf)
    for removal in events:
        member, _, change = removal.key.partition(" ")
        if change == REMOVED:
            names[member], until_s[member] = removal.text.removesuffix(f" {REMOVED}."), removal.time
    news = (
        each for each in records if all(each.time < until_s.get(f"{end:x}", 0) for end in (each.witness, each.peer))
    )
    return sentences(news, lambda member_id: names[f"{member_id:x}"])


def _repair_events(member: MemberView) -> Iterator[peer_pb2.WitnessedEvent]:
    """A repair restarts the process, so these events come from the history in the member's data directory."""
    for each in repairs(member):
        text = f"{member.name} repaired its corrupt {'WAL' if each.get('part') == 'wal' else 'store'}"
        match each:
            case {"source": history.SALVAGED}:
                lost = each.get("lost_history_before")
                text += " from intact records" + (f", and lost the history before revision {lost}" if lost else "")
            case {"source": str(source), "size_bytes": int(size_bytes), "took_s": int(took_s) | float(took_s)}:
                text += f" in {took_s:.1f} s, with a snapshot of {units.size(size_bytes)} from {source}"
        yield peer_pb2.WitnessedEvent(time=each["time_s"], kind="repair", text=f"{text}.")

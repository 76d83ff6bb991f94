"""The events in Inspect.Cluster: what the members have witnessed, as one list."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from raftkv.display import units
from raftkv.observability.health.readings import repairs
from raftkv.pb import inspect_pb2, peer_pb2
from raftkv.server.repair import history
from raftkv.server.timeline.contacts import sentences
from raftkv.server.timeline.events import LINK, identity_of, merged
from raftkv.server.timeline.witness import REMOVED

if TYPE_CHECKING:
    from collections.abc import Iterator

    from raftkv.api.inspect.relay import Relay
    from raftkv.observability.health.view import ClusterView, MemberView


def timeline(view: ClusterView, relay: Relay, own_id: int) -> Iterator[inspect_pb2.TimelineEvent]:
    """The events in all reports, the newest first, with their times converted to this member's clock."""
    records = list(_records(view, relay, own_id))
    events = merged(each for each in records if each.kind != LINK)
    names = {f"{each.id:x}": each.name for each in view.members}
    until_s = dict.fromkeys(names, inf)
    for removal in events:
        member, _, change = removal.key.partition(" ")
        if change == REMOVED:
            names[member], until_s[member] = removal.text.removesuffix(f" {REMOVED}."), removal.time

    def is_between_members(link: peer_pb2.WitnessedEvent) -> bool:
        """Those who learn of a removal late think that they have lost that member."""
        return link.kind == LINK and all(link.time < until_s.get(f"{end:x}", -inf) for end in (link.witness, link.peer))

    links = sentences(filter(is_between_members, records), lambda member_id: names[f"{member_id:x}"])
    for event in sorted((*links, *events), key=lambda each: -each.time):  # in a tie, a link follows its cause
        subject, space, rest = event.text.partition(" ")  # a member has no name yet when it is added
        text = f"{names.get(subject, subject)}{space}{rest}"
        yield inspect_pb2.TimelineEvent(time=event.time, kind=event.kind, text=text)


def _records(view: ClusterView, relay: Relay, own_id: int) -> Iterator[peer_pb2.WitnessedEvent]:
    """Each once, as this member has it if it does: most are in every report."""
    seen: set[tuple[int, str, int]] = set()
    for member in sorted(view.members, key=lambda each: each.id != own_id):
        for event in (*member.report.events, *_repair_events(member)) if member.report is not None else ():
            if not event.witness or identity_of(event) not in seen:
                seen.add(identity_of(event))
                event.time -= relay.clock_ahead_s(member.id)
                yield event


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

"""The events in Inspect.Cluster: what the members have witnessed, as one list."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.display import units
from raftkv.observability.health.readings import repairs
from raftkv.pb import inspect_pb2, peer_pb2
from raftkv.server.repair import history
from raftkv.server.timeline.events import merged

if TYPE_CHECKING:
    from collections.abc import Iterator

    from raftkv.api.inspect.relay import Relay
    from raftkv.observability.health.view import ClusterView, MemberView


def timeline(view: ClusterView, relay: Relay) -> Iterator[inspect_pb2.TimelineEvent]:
    """The events in all reports, with their times converted to this member's clock."""
    witnessed: list[peer_pb2.WitnessedEvent] = []
    for member in view.members:
        ahead_s = relay.clock_ahead_s(member.id)
        for event in (*member.report.events, *_repair_events(member)) if member.report is not None else ():
            event.time -= ahead_s
            witnessed.append(event)
    # A member has no name yet when it is added, or when it wins the first election.
    names = {f"{each.id:x}": each.name for each in view.members}
    for event in merged(witnessed):
        subject, space, rest = event.text.partition(" ")
        text = f"{names.get(subject, subject)}{space}{rest}"
        yield inspect_pb2.TimelineEvent(time=event.time, kind=event.kind, text=text)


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

"""Safeguards that act in ordinary use, or make an outage of their own."""

from __future__ import annotations

from collections.abc import Iterator

from raftkv import scheduler
from raftkv.server.bootstrap import lost_member
from raftkv.server.transport import bulk, link
from raftkv.server.transport.link import Link
from tests.sim.bugs import Replacement, bug


@bug("a link is replaced before TCP has retransmitted", faults="drop_packets", symptom="in ordinary use")
def link_dropped_early() -> Iterator[Replacement]:
    yield link, "PROBE_TIMEOUT_S", 3.0


@bug("a bulk connection is replaced before TCP has retransmitted", faults="drop_packets", symptom="in ordinary use")
def bulk_dropped_early() -> Iterator[Replacement]:
    yield bulk, "SILENT_PROBES", 2


@bug("any watcher that catches up holds back writes", faults="drop_packets", symptom="held back writes")
def writes_held_for_any_job() -> Iterator[Replacement]:
    yield scheduler.Scheduler, "_is_saturated", lambda scheduler: scheduler.has_jobs


@bug("a link keeps a connection that has led to another member", faults="swap_addresses")
def wrong_party_kept() -> Iterator[Replacement]:
    yield Link, "_try_another", lambda _link: None


@bug("a lost member does not resume its replacement after the removal", operations="lose_volumes", symptom="finish")
def replacement_not_resumed() -> Iterator[Replacement]:
    yield lost_member, "write_checked", lambda _path, _value: None

"""The observed state of a cluster and its members at one point in time."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Flag, auto
from typing import TYPE_CHECKING, Any, Final, NamedTuple

if TYPE_CHECKING:
    from raftkv.observability.health.metrics import Metrics
    from raftkv.pb import peer_pb2, rpc_pb2

BUILD: Final = "raftkv_build_info"
"""A metric that only raftkv has."""
REPAIRING: Final = "it is offline to repair corrupt data"
"""The error for a member that serves only its probes and a few metrics."""
DISK_FULL: Final = "the disk of this member is full"
DISK_STALLED: Final = "the disk of this member is stalled"
"""The starts of errors in a StatusResponse. Other releases send and recognize the same."""


class Expiry(NamedTuple):
    """When a certificate expires."""

    time_s: float
    """Unix time."""
    lifetime_s: float
    """Its whole validity period. Infinite if it is not known."""


class Pages(NamedTuple):
    """/metrics and /raftkv/member of one member. They have details that the gRPC API lacks."""

    metrics: Metrics
    member: dict[str, Any]
    """Empty if the server is not raftkv."""
    certificate: Expiry | None
    """Of the certificate with which the pages were served. None without TLS, or if the certificate was not verified."""

    def listed(self, field: str) -> list[Any]:
        """A list in /raftkv/member. Empty if it is anything else, because another release may send anything."""
        found = self.member.get(field)
        return found if isinstance(found, list) else []

    def peer(self, member_id: int) -> dict[str, Any]:
        """What /raftkv/member says about that peer. Empty if nothing."""
        peers = (each for each in self.listed("peers") if isinstance(each, dict))
        return next((each for each in peers if each.get("id") == f"{member_id:x}"), {})


class Report(NamedTuple):
    """A member's own account of its state."""

    endpoint: str
    status: rpc_pb2.StatusResponse
    members: tuple[rpc_pb2.Member, ...]
    """Its member list. Empty for a learner."""
    pages: Pages | None
    settings: Mapping[str, str] | None = None
    """The settings that differ from their defaults, by flag name. None if it does not report them."""
    login_error: str = ""
    """Why the login failed. If set, the other fields come from `pages`."""
    events: Sequence[peer_pb2.WitnessedEvent] = ()
    """Only in a report to a peer."""
    received_s: float = 0.0
    """Monotonic time."""

    @property
    def cluster_id(self) -> int:
        return self.status.header.cluster_id

    @property
    def member_id(self) -> int:
        return self.status.header.member_id

    @property
    def is_raftkv(self) -> bool:
        """False without `pages`, because then it may be etcd."""
        return self.pages is not None and bool(self.pages.metrics.all(BUILD))


class Outage(Flag):
    """Why a member has sent no report. With several endpoints, there may be several reasons."""

    OTHER = 0
    """Such as a timeout, which says nothing about the process."""
    REFUSED = auto()
    TLS = auto()
    REPAIRING = auto()
    STARTING = auto()


class Unreachable(NamedTuple):
    endpoint: str
    error: str
    outage: Outage = Outage.OTHER

    @property
    def text(self) -> str:
        return self.error if self.endpoint in self.error else f"{self.endpoint}: {self.error}"


class MemberView(NamedTuple):
    info: rpc_pb2.Member
    report: Report | None
    error: str
    """Why there is no report."""
    is_connected: bool
    """A peer has a working link to it."""
    outage: Outage = Outage.OTHER
    by_peers: Mapping[str, str] = {}
    """Without a report: the conditions for which it has told its peers that it does not serve."""

    @property
    def id(self) -> int:
        return self.info.ID

    @property
    def name(self) -> str:
        return self.info.name or f"{self.id:x}"

    @property
    def pages(self) -> Pages | None:
        return self.report.pages if self.report is not None else None


class Alarm(NamedTuple):
    member_id: int
    kind: str


class ClusterView(NamedTuple):
    cluster_id: int
    members: tuple[MemberView, ...]
    leader_id: int
    """0 if there is no leader."""
    alarms: tuple[Alarm, ...]
    foreign: tuple[Report, ...] = ()
    """Reports from those of --endpoints that belong to another cluster."""
    unreachable: tuple[Unreachable, ...] = ()
    """Those of --endpoints that did not respond."""
    split: tuple[str, ...] = ()
    """Endpoints that have this cluster's id, but do not work together. `members` shows only one side."""
    is_from_member: bool = False
    """Collected by a member or inside its container, so a partition of the cluster also hides members from the view."""

    @property
    def voters(self) -> list[MemberView]:
        return [each for each in self.members if not each.info.isLearner]

    @property
    def quorum(self) -> int:
        return len(self.voters) // 2 + 1

    def member(self, member_id: int) -> MemberView | None:
        return next((each for each in self.members if each.id == member_id), None)

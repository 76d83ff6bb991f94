"""The answers of a cluster and its members, as a check-up reads them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Set
from typing import Any, Final, NamedTuple

from raftkv.observability.health.metrics import Metrics
from raftkv.pb import rpc_pb2

BUILD: Final = "raftkv_build_info"
"""A metric that only raftkv has."""
EARLIER: Final = "it runs an earlier raftkv, which does not say how it is"
"""Why a member has not answered another one."""
_ALARM: Final = re.compile(r"(?:memberID:(\d+)\s+)?alarm:(\w+)")


class Pages(NamedTuple):
    """/metrics and /raftkv/member of one member, which say things that gRPC does not."""

    metrics: Metrics
    member: dict[str, Any]
    """Empty: it is not raftkv."""
    certificate_end_s: float | None
    """Unix time. None without TLS, and if the certificate was not verified."""


class Answer(NamedTuple):
    endpoint: str
    status: rpc_pb2.StatusResponse
    members: tuple[rpc_pb2.Member, ...]
    """As this member knows them. Empty: it is a learner."""
    pages: Pages | None
    settings: Mapping[str, str] | None = None
    """Flag name -> value, for those that do not have their default. None: it does not report them."""
    login_error: str = ""
    """Why the login failed. Then all else is from its pages."""

    @property
    def is_raftkv(self) -> bool:
        """Without its pages it may be etcd."""
        return self.pages is not None and bool(self.pages.metrics.all(BUILD))


class NoResponse(NamedTuple):
    endpoint: str
    why: str


class Seen(NamedTuple):
    """One member."""

    member: rpc_pb2.Member
    answer: Answer | None
    why: str
    """Why there is no answer."""
    is_connected: bool
    """Another member is connected to it."""

    @property
    def name(self) -> str:
        return self.member.name or f"{self.member.ID:x}"

    @property
    def pages(self) -> Pages | None:
        return self.answer.pages if self.answer is not None else None


class Alarm(NamedTuple):
    member_id: int
    kind: str


class View(NamedTuple):
    cluster_id: int
    members: tuple[Seen, ...]
    leader_id: int
    """0: there is none."""
    alarms: tuple[Alarm, ...]
    strangers: tuple[Answer, ...]
    """Answers from --endpoints that belong to another cluster."""
    silent: tuple[NoResponse, ...]
    """Those of --endpoints that did not answer."""

    @property
    def voters(self) -> list[Seen]:
        return [each for each in self.members if not each.member.isLearner]

    @property
    def quorum(self) -> int:
        return len(self.voters) // 2 + 1


def view_of(
    cluster_id: int,
    members: Iterable[rpc_pb2.Member],
    answers: Mapping[int, Answer],
    why: Mapping[int, str],
    strangers: Iterable[Answer] = (),
    silent: Iterable[NoResponse] = (),
) -> View:
    """`answers` and `why`, the reason for a missing answer, by the id of the member."""
    reached = _connected(answers.values())
    return View(
        cluster_id,
        tuple(
            Seen(member, answers.get(member.ID), why.get(member.ID, ""), f"{member.ID:x}" in reached)
            for member in sorted(members, key=lambda each: (not each.name, each.name, each.ID))
        ),
        _leader(answers, reached),
        _alarms(answers.values()),
        tuple(strangers),
        tuple(silent),
    )


def _leader(answers: Mapping[int, Answer], reached: Set[str]) -> int:
    """A member that was cut off may still report an old one: the highest term is right."""
    known = [each.status for each in answers.values() if each.status.leader]
    leader = max(known, key=lambda each: each.raftTerm).leader if known else 0
    # One that has just died is named until there is a new one. Without all pages it may only be hidden from here.
    is_gone = leader not in answers and f"{leader:x}" not in reached and all(each.pages for each in answers.values())
    return 0 if is_gone else leader


def _alarms(answers: Iterable[Answer]) -> tuple[Alarm, ...]:
    """From Status, because the call for alarms needs a leader."""
    found = {
        Alarm(int(member or 0), kind)
        for answer in answers
        for error in answer.status.errors
        for member, kind in _ALARM.findall(error)
    }
    return tuple(sorted(found))


def _connected(answers: Iterable[Answer]) -> set[str]:
    """The ids of members to which others are connected now."""
    found = set()
    for answer in answers:
        if answer.pages is not None:
            for sample in answer.pages.metrics.all("etcd_network_active_peers"):
                if sample.value == 1:
                    found.add(sample.labels.get("Remote", ""))
    return found

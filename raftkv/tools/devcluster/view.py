"""The status of a local cluster: the state of each process, and what each member says about itself.

Calls GET /raftkv/member on every member. For members that do not answer, the leader's answer has the id and the lag.
Formatting is in `table`.
"""

from __future__ import annotations

import http.client
import json
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, Final

from raftkv.tools.devcluster.directory import HOST, LocalCluster, LocalMember
from raftkv.tools.devcluster.processes import State

ANSWER_TIMEOUT_S: Final = 1.0
_PAGE: Final = "/raftkv/member"

STARTING: Final = "starting"
"""The process runs, but does not accept clients yet; it may be waiting for a leader."""
SILENT: Final = "no answer"
"""It accepted the connection, but did not answer in time."""


@dataclass(frozen=True, kw_only=True)
class Row:
    """One member. None: not known."""

    name: str
    state: str
    """running, paused, dead, starting or no answer."""
    pid: int | None = None
    id: str | None = None
    role: str | None = None
    """leader, follower, candidate, pre-candidate or learner."""
    term: int | None = None
    index: int | None = None
    """Commit index."""
    applied: int | None = None
    lag: int | None = None
    """Entries that the leader has committed and this member has not applied. If the member does not answer: entries
    that it has not acknowledged to the leader."""
    db_size_bytes: int | None = None
    rtt_s: float | None = None
    """The member's last round trip to the leader."""
    page: dict[str, Any] | None = None
    """Its whole answer."""

    @property
    def state_text(self) -> str:
        """`state` for people. In JSON it stays "dead", which scripts compare with."""
        return "stopped" if self.state == State.DEAD.value else self.state


@dataclass(frozen=True)
class View:
    rows: tuple[Row, ...]
    leader: str | None
    """Name of the leader, according to its own answer."""
    term: int | None
    """The highest term that any member reported."""
    alarms: tuple[str, ...]
    """Such as "CORRUPT at m2"."""

    def row(self, name: str) -> Row:
        return next(row for row in self.rows if row.name == name)


Answer = tuple[LocalMember, int | None, str, dict[str, Any] | None]
"""Member, pid, state, page."""


def look(cluster: LocalCluster) -> View:
    """Blocks for at most ANSWER_TIMEOUT_S: all members are called at the same time."""
    with ThreadPoolExecutor(len(cluster.members)) as pool:
        return make_view(list(pool.map(_ask, cluster.members)))


def _ask(member: LocalMember) -> Answer:
    state, pid = member.process.state, member.process.pid
    if state is not State.RUNNING:
        return member, pid, state.value, None
    connection = http.client.HTTPConnection(HOST, member.client_port, timeout=ANSWER_TIMEOUT_S)
    try:
        connection.request("GET", _PAGE)
        response = connection.getresponse()
        body = response.read()
        if response.status == http.HTTPStatus.OK:
            return member, pid, state.value, json.loads(body)
    except TimeoutError:
        return member, pid, SILENT, None
    except (OSError, http.client.HTTPException, ValueError):
        pass  # it does not listen yet, or has just ended
    finally:
        connection.close()
    state = member.process.state
    return member, pid, STARTING if state is State.RUNNING else state.value, None


def make_view(responses: Iterable[Answer]) -> View:
    responses = list(responses)
    pages = [page for *_, page in responses if page is not None]
    # A leader that was paused may still report the old term as its own: the higher term is right.
    leader = max((page for page in pages if page["role"] == "leader"), key=lambda page: page["term"], default=None)
    return View(
        rows=tuple(_row(answer, leader, _known_ids(pages)) for answer in responses),
        leader=leader["name"] if leader is not None else None,
        term=max((page["term"] for page in pages), default=None),
        alarms=_alarms(pages),
    )


def _known_ids(pages: list[dict[str, Any]]) -> dict[str, str]:
    """Name -> id of all members that appear in any answer."""
    known = {peer["name"]: peer["id"] for page in pages for peer in page["peers"] if peer["name"]}
    return known | {page["name"]: page["id"] for page in pages}


def _alarms(pages: list[dict[str, Any]]) -> tuple[str, ...]:
    names = {id_: name for name, id_ in _known_ids(pages).items()}
    raised = {(each["alarm"], each["member"]) for page in pages for each in page["alarms"]}
    return tuple(f"{alarm} at {names.get(id_, id_)}" for alarm, id_ in sorted(raised))


def _row(answer: Answer, leader: dict[str, Any] | None, ids: dict[str, str]) -> Row:
    member, pid, state, page = answer
    id_ = ids.get(member.name)
    if page is None:
        return Row(name=member.name, state=state, pid=pid, id=id_, lag=_lag_of_absent(id_, leader))
    return Row(
        name=member.name,
        state=state,
        pid=pid,
        id=id_,
        role="learner" if page["is_learner"] else page["role"],
        term=page["term"],
        index=page["commit_index"],
        applied=page["applied_index"],
        lag=None if leader is None else max(0, leader["commit_index"] - page["applied_index"]),
        db_size_bytes=page["db"]["size_bytes"],
        rtt_s=None if leader is None else _rtt(page, leader["id"]),
        page=page,
    )


def _rtt(page: dict[str, Any], leader_id: str) -> float | None:
    rtt: float | None = next((peer["rtt_s"] for peer in page["peers"] if peer["id"] == leader_id), None)
    return rtt


def _lag_of_absent(id_: str | None, leader: dict[str, Any] | None) -> int | None:
    if leader is None:
        return None
    progress = next((peer["progress"] for peer in leader["peers"] if peer["id"] == id_), None)
    # Without an answer from it since the election, the leader does not know its log.
    if not progress or not progress["match_index"]:
        return None
    missing: int = leader["commit_index"] - progress["match_index"]
    return max(0, missing)

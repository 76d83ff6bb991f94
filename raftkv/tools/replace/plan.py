"""Decides which steps of a replacement remain, and rejects one that would lose the quorum or stop halfway."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from raftkv.config.tables import SETTINGS
from raftkv.errors import StartError
from raftkv.observability.health.readings import is_up

if TYPE_CHECKING:
    from raftkv.config.urls import Url
    from raftkv.observability.health.commands import Commands
    from raftkv.observability.health.view import ClusterView, MemberView


class Plan(NamedTuple):
    view: ClusterView
    old: MemberView | None
    """None if an earlier run has removed it."""
    new: MemberView | None
    """None unless an earlier run has added it."""
    name: str
    url: Url

    @property
    def is_done(self) -> bool:
        return self.old is None and self.new is not None and not self.new.info.isLearner

    @property
    def needs_start(self) -> bool:
        """A member has no name until it has started."""
        return self.new is None or not self.new.info.name

    @property
    def endpoints(self) -> list[str]:
        """Those of the members that respond and will stay."""
        return [each.report.endpoint for each in self.view.members if each.report is not None and each is not self.old]


def make_plan(view: ClusterView, lost: str, url: Url, name: str, commands: Commands) -> Plan:
    """`lost`: a name or an id. `url` and `name` are those of the new member; `name` may be empty. Raises StartError."""
    status = f"`{commands.client('status')}`"
    if not view.leader_id:
        raise StartError("the cluster has no leader, so its members cannot be changed", f"See {status}")
    old = _find(view, lost)
    new = next((each for each in view.members if str(url) in each.info.peerURLs), None)
    known = old or new
    name = name or (known.info.name if known else "") or lost
    if old is not None and new is old and (old.info.isLearner or is_up(old)):
        # An earlier run added this member, which has taken the name of the lost one.
        return Plan(view, None, old, name, url)
    if old is None:
        if new is None:
            _check_removed(view, lost)
            _check_learner_limit(view, None, commands)
        elif not new.info.isLearner and not is_up(new):
            hint = f"If that one is lost: `{commands.client('member', 'replace', new.name, str(url))}`"
            raise StartError(f"there is no member {lost!r}, and {new.name} at {url} is down", hint)
        return Plan(view, None, new, name, url)
    if new is not None and new is not old:
        hint = f"Use another URL, or see {status}: perhaps {new.name} is the lost member"
        raise StartError(f"{url} already belongs to {new.name}", hint)
    _check_quorum(view, old)
    _check_learner_limit(view, old, commands)
    return Plan(view, old, None, name, url)


def _find(view: ClusterView, text: str) -> MemberView | None:
    """By id or name. Raises StartError if the name is ambiguous."""
    found = [each for each in view.members if text == f"{each.id:x}"]
    found = found or [each for each in view.members if text and text == each.info.name]
    if len(found) > 1:
        raise StartError(f"{len(found)} members have the name {text!r}", "Use the id from `raftkv member list`")
    return found[0] if found else None


def _check_removed(view: ClusterView, text: str) -> None:
    """An earlier run may have been interrupted after the removal. That leaves an even number of voters, all of them up.
    Otherwise the name is a typo, and adding a member would grow the cluster."""
    if len(view.voters) % 2 == 0 and all(map(is_up, view.voters)):
        return
    known = ", ".join(each.name for each in view.members)
    raise StartError(f"there is no member {text!r}", f"Choose one of {known}. To add one more: raftkv member add")


def _check_quorum(view: ClusterView, old: MemberView) -> None:
    if old.info.isLearner:
        return
    rest = [each for each in view.voters if each is not old]
    if not rest:
        hint = "Add the new one first, with `raftkv member add`. If the data is lost, restore a backup"
        raise StartError(f"{old.name} is the only voting member: without it there is no cluster", hint)
    down = [each.name for each in rest if not is_up(each)]
    needed = len(rest) // 2 + 1
    if len(rest) - len(down) < needed:
        raise StartError(
            f"without {old.name} there are {len(rest)} voting members, and {needed} of them must be up. But "
            f"{' and '.join(down)} cannot be reached, so the cluster would stop",
            f"Start {' and '.join(down)} first",
        )


def _check_learner_limit(view: ClusterView, old: MemberView | None, commands: Commands) -> None:
    """Raises StartError if no member would add another learner. They would say so only after the removal."""
    rest = [each for each in view.members if each is not old]
    learners = [each for each in rest if each.info.isLearner]
    reports = [each.report for each in rest if each.report is not None and not each.info.isLearner]
    default = SETTINGS["max-learners"].default_value()
    # etcd does not report its settings.
    if not reports or any(
        each.settings is None or len(learners) < int(each.settings.get("max-learners", default)) for each in reports
    ):
        return
    hint = "Raise it on the other members"
    if learners:
        remove = commands.client("member", "remove", f"{learners[0].id:x}")
        hint = f"First promote the learner {learners[0].name}, or run `{remove}`"
    raise StartError("the new member must join as a learner, but --max-learners allows no more", hint)

"""`raftkv member replace`: from a lost machine to a complete cluster.

The steps are those of docs/operations/members.md, "Replacing a lost member". Each looks first at what is already done,
so the same command goes on after an interruption.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_FAILED, CommandError, read_to_the_end
from raftkv.cli.framework.session import call
from raftkv.cli.framework.stdin import can_ask, is_agreed
from raftkv.cli.output.native_json import hex_id
from raftkv.cli.output.stream import Format
from raftkv.cli.status.caller import caller_of
from raftkv.cli.status.collector import look
from raftkv.client import EtcdError, OutcomeUnknown, Unavailable
from raftkv.client._methods import MEMBER_ADD, MEMBER_LIST, MEMBER_PROMOTE, MEMBER_REMOVE
from raftkv.config.urls import Url
from raftkv.observability.health.commands import Commands, supervisor_of
from raftkv.observability.health.readings import is_up
from raftkv.observability.health.view import Seen, View
from raftkv.pb import rpc_pb2
from raftkv.tools.replace.start_command import Newcomer, instructions

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session
    from raftkv.client import Client

    T = TypeVar("T")

PAUSE_S: Final = 1.0
MEETING_S: Final = 20.0
"""Members that have only just met refuse changes for some seconds."""
_ONLY_JUST_MET: Final = "unhealthy cluster"
_CANNOT_PROMOTE: Final = "can only promote a learner member"
"""It has not caught up, or --learner-auto-promote has just promoted it."""
_NOT_YET: Final = (_ONLY_JUST_MET, _CANNOT_PROMOTE, "not enough started members")


class Plan(NamedTuple):
    view: View
    old: Seen | None
    """None: it was removed before."""
    new: rpc_pb2.Member | None
    """If it was added before."""
    name: str
    url: Url

    @property
    def is_done(self) -> bool:
        return self.old is None and self.new is not None and not self.new.isLearner


def replace(session: Session) -> int:
    plan = _plan(session)
    out = session.out
    say = _to_stderr if out.form is Format.NATIVE_JSON else _to_stdout(session)
    if plan.is_done:
        say(f"{plan.name} at {plan.url} is a member and votes. There is nothing left to do.")
        return _result(session, plan, plan.new)
    if session.flag("dry-run"):
        _explain(session, plan, say)
        return 0
    if not _is_meant(session, plan):
        say("Nothing was changed.")
        return EXIT_FAILED
    others = [each.answer.endpoint for each in plan.view.members if each.answer is not None and each is not plan.old]
    with read_to_the_end("The same command goes on from here"), session.client_of(*others) as client:
        if plan.old is not None:
            removal = rpc_pb2.MemberRemoveRequest(ID=plan.old.member.ID)
            _when_allowed(lambda: call(client, MEMBER_REMOVE, removal))
            say(f"{plan.old.name} ({plan.old.member.ID:x}) is removed.")
        new = plan.new
        if new is None:
            request = rpc_pb2.MemberAddRequest(peerURLs=[str(plan.url)], isLearner=True)
            new = _when_allowed(lambda: call(client, MEMBER_ADD, request)).member
            say(f"{plan.name} ({new.ID:x}) is added as a learner.")
        try:
            if not new.name:
                say(f"\n{_instructions(session, plan)}\n")
            undo = _commands(session, plan.view).client("member", "remove", f"{new.ID:x}")
            _wait_until_it_votes(session, client, new.ID, plan.name, say, undo)
        except KeyboardInterrupt:
            sys.stderr.write("\nThe same command goes on from here.\n")
            raise
    say(f"{plan.name} has caught up, and votes.")
    return _result(session, plan, new)


def _to_stderr(text: str) -> None:
    sys.stderr.write(f"{text}\n")


def _to_stdout(session: Session) -> Callable[[str], None]:
    def say(text: str) -> None:
        session.out.line(text)
        session.out.flush()  # the next step may take long

    return say


def _result(session: Session, plan: Plan, new: rpc_pb2.Member | None) -> int:
    if session.out.form is Format.NATIVE_JSON:
        removed = hex_id(plan.old.member.ID) if plan.old is not None else None
        found: dict[str, Any] = {"removed": removed, "added": hex_id(new.ID) if new else None, "name": plan.name}
        session.out.json(found)
    return 0


# --- what to do -------------------------------------------------------------------------------------------------------


def _plan(session: Session) -> Plan:
    """Raises CommandError for what would cost the majority, and for what makes no sense."""
    words = session.arguments
    if len(words) != 2:
        hint = "For example: raftkv member replace n3 http://10.0.0.4:2380"
        raise CommandError("replace needs the lost member, and the peer URL of the new one", hint, EXIT_BAD_ARGUMENTS)
    try:
        url = Url.parse(words[1])
        if not url.is_unix and not url.port:
            raise ValueError(f"URL {words[1]!r} needs a port; members usually reach each other at 2380")
        if session.flag("client-url"):
            Url.parse(session.flag("client-url"))  # before anything is changed
    except ValueError as error:
        raise CommandError(str(error), code=EXIT_BAD_ARGUMENTS) from None
    view = look(session)
    commands = _commands(session, view)
    see_status = f"`{commands.client('status')}`"
    if not view.leader_id:
        raise CommandError("the cluster has no leader, so its members cannot be changed", f"See {see_status}")
    old = _find(view, words[0])
    new = next((each for each in view.members if str(url) in each.member.peerURLs), None)
    known = old if old is not None else new
    name = session.flag("name") or (known.member.name if known is not None else "") or words[0]
    if old is not None and new is old and (old.member.isLearner or is_up(old)):
        # It is what an earlier run has added, and has the name of the lost one by now.
        return Plan(view, None, old.member, name, url)
    if old is None:
        if new is None:
            _check_removed(view, words[0])
        elif not new.member.isLearner and not is_up(new):
            hint = f"If that one is lost: `{commands.client('member', 'replace', new.name, str(url))}`"
            raise CommandError(f"there is no member {words[0]!r}, and {new.name} at {url} is down", hint)
        return Plan(view, None, new.member if new is not None else None, name, url)
    if new is not None and new is not old:
        hint = f"Name another URL, or see {see_status}: perhaps {new.name} is the lost member"
        raise CommandError(f"{url} already belongs to {new.name}", hint)
    _check_majority(view, old)
    return Plan(view, old, None, name, url)


def _find(view: View, text: str) -> Seen | None:
    """By name or id. Raises CommandError if several have that name."""
    found = [each for each in view.members if text == f"{each.member.ID:x}"]
    found = found or [each for each in view.members if text and text == each.member.name]
    if len(found) > 1:
        raise CommandError(f"{len(found)} members have the name {text!r}", "Write the id, as in `raftkv member list`")
    return found[0] if found else None


def _check_removed(view: View, text: str) -> None:
    """A run may have ended after it removed the member. Then an odd cluster has an even number of voters, and all are
    well. Otherwise the name is a mistake, and another member would be one too many."""
    if len(view.voters) % 2 == 0 and all(map(is_up, view.voters)):
        return
    known = ", ".join(each.name for each in view.members)
    raise CommandError(f"there is no member {text!r}", f"Choose one of {known}. To add one more: raftkv member add")


def _check_majority(view: View, old: Seen) -> None:
    if old.member.isLearner:
        return
    rest = [each for each in view.voters if each is not old]
    if not rest:
        hint = "Add the new one first, with `raftkv member add`. If the data is lost, restore a backup"
        raise CommandError(f"{old.name} is the only member that votes: without it there is no cluster", hint)
    down = [each.name for each in rest if not is_up(each)]
    needed = len(rest) // 2 + 1
    if len(rest) - len(down) < needed:
        raise CommandError(
            f"without {old.name} there are {len(rest)} voting members, and {needed} of them must be up. But "
            f"{' and '.join(down)} cannot be reached, so the cluster would stop",
            f"Start {' and '.join(down)} first",
        )


def _is_meant(session: Session, plan: Plan) -> bool:
    """A member that works is replaced only if that is really meant. Raises CommandError without a terminal to ask at."""
    if plan.old is None or not is_up(plan.old) or session.flag("yes"):
        return True
    if not can_ask():
        hint = "Add --yes to replace it anyway. Until the new member votes, the cluster survives fewer failures"
        raise CommandError(f"{plan.old.name} is not lost: it is up", hint)
    return is_agreed(f"{plan.old.name} is not lost: it is up. Replace it anyway?")


def _explain(session: Session, plan: Plan, say: Callable[[str], None]) -> None:
    steps = []
    if plan.old is not None:
        state = "which is up" if is_up(plan.old) else "which is down"
        steps.append(f"remove {plan.old.name} ({plan.old.member.ID:x}), {state}")
    if plan.new is None:
        steps.append(f"add {plan.name} at {plan.url} as a learner")
    if plan.new is None or not plan.new.name:
        steps.append(f"wait until you have started it.\n\n{_instructions(session, plan)}\n")
    steps.append("let it vote when it has caught up")
    say("This would be done:")
    for number, step in enumerate(steps, 1):
        say(f"{number}. {step}")
    say("Nothing was changed.")


# --- the new member ---------------------------------------------------------------------------------------------------


def _instructions(session: Session, plan: Plan) -> str:
    new = Newcomer(plan.name, plan.url, session.flag("client-url"), session.flag("data-dir"))
    return instructions(plan.view, plan.old, new, _commands(session, plan.view))


def _commands(session: Session, view: View) -> Commands:
    return Commands(supervisor_of(view), caller_of(session))


def _when_allowed(change: Callable[[], T]) -> T:
    """Raises EtcdError."""
    give_up = time.monotonic() + MEETING_S
    while True:
        try:
            return change()
        except EtcdError as rejection:
            if _ONLY_JUST_MET not in str(rejection) or time.monotonic() > give_up:
                raise
        time.sleep(PAUSE_S)


def _wait_until_it_votes(
    session: Session, client: Client, member_id: int, name: str, say: Callable[[str], None], removal: str
) -> None:
    """`removal`: the command that removes it. Raises CommandError, EtcdError."""
    give_up = time.monotonic() + session.flag("wait")
    told = ""
    while True:
        try:
            members = call(client, MEMBER_LIST, rpc_pb2.MemberListRequest(linearizable=True)).members
            new = next((each for each in members if member_id == each.ID), None)
            if new is None:
                raise CommandError(f"{name} ({member_id:x}) was removed meanwhile", "The same command adds it again")
            if not new.isLearner:
                return
            now = f"Waiting until {name} {'has caught up' if new.name else 'is started'} ..."
            if now != told:
                say(now)
                told = now
            if new.name:
                call(client, MEMBER_PROMOTE, rpc_pb2.MemberPromoteRequest(ID=member_id))
                return
        except (Unavailable, OutcomeUnknown):
            pass  # the next look at the members shows what has happened
        except EtcdError as rejection:
            if not any(text in str(rejection) for text in _NOT_YET):
                raise
        if time.monotonic() > give_up:
            hint = f"The same command goes on. If {name} has lost its data: first `{removal}`"
            raise CommandError(f"{name} does not vote yet", hint)
        time.sleep(PAUSE_S)

"""`raftkv member replace`. `raftkv.tools.replace` does the work."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_FAILED, CommandError, failing_on_closed_output
from raftkv.cli.framework.stdin import can_prompt, confirm
from raftkv.cli.output.native_json import hex_id
from raftkv.cli.output.stdio import write_stderr
from raftkv.cli.output.stream import Format
from raftkv.cli.status.caller import caller_of
from raftkv.cli.status.source import view_of
from raftkv.config.urls import Url
from raftkv.observability.health.commands import Commands, supervisor_of
from raftkv.observability.health.readings import is_up
from raftkv.tools.replace.plan import Plan, make_plan
from raftkv.tools.replace.replacement import promote_when_ready, swap_members
from raftkv.tools.replace.start_command import NewMember, instructions

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

_RESUME = "Run the same command to resume"


def replace(session: Session) -> int:
    lost, url = _arguments(session)
    view = view_of(session)
    commands = Commands(supervisor_of(view), caller_of(session))
    plan = make_plan(view, lost, url, session.flag("name"), commands)
    notify = session.notify
    if plan.is_done:
        assert plan.new is not None
        notify(f"{plan.name} at {url} is already a voting member. There is nothing left to do.")
        return _print_result(session, plan, plan.new.id)
    new = NewMember(plan.name, url, session.flag("client-url"), session.flag("data-dir"))
    how_to_start = instructions(view, plan.old, new, commands) if plan.needs_start else ""
    if session.flag("dry-run"):
        _explain(plan, how_to_start, notify)
        return 0
    if not _is_confirmed(session, plan):
        notify("Nothing was changed.")
        return EXIT_FAILED
    with failing_on_closed_output(_RESUME), session.client_of(*plan.endpoints) as client:
        new_id = swap_members(client, plan, notify)
        try:
            if how_to_start:
                notify(f"\n{how_to_start}\n")
            promote_when_ready(client, new_id, plan.name, session.flag("wait"), commands, notify)
        except KeyboardInterrupt:
            write_stderr(f"\n{_RESUME}.\n")
            raise
    notify(f"{plan.name} has caught up and is now a voting member.")
    return _print_result(session, plan, new_id)


def _arguments(session: Session) -> tuple[str, Url]:
    """The lost member, and the peer URL of the new one. Raises CommandError."""
    words = session.arguments
    if len(words) != 2:
        hint = "For example: raftkv member replace n3 http://10.0.0.4:2380"
        raise CommandError("replace needs the lost member, and the peer URL of the new one", hint, EXIT_BAD_ARGUMENTS)
    try:
        url = Url.parse(words[1])
        if not url.is_unix and not url.port:
            raise ValueError(f"URL {words[1]!r} needs a port; the usual peer port is 2380")
        if session.flag("client-url"):
            Url.parse(session.flag("client-url"))
    except ValueError as error:
        raise CommandError(str(error), code=EXIT_BAD_ARGUMENTS) from None
    return words[0], url


def _print_result(session: Session, plan: Plan, new_id: int) -> int:
    if session.out.form is Format.NATIVE_JSON:
        removed = hex_id(plan.old.id) if plan.old is not None else None
        session.out.json({"removed": removed, "added": hex_id(new_id), "name": plan.name})
    return 0


def _is_confirmed(session: Session, plan: Plan) -> bool:
    """Replacing a member that is up needs confirmation. Raises CommandError if there is no terminal to prompt on."""
    if plan.old is None or not is_up(plan.old) or session.flag("yes"):
        return True
    if not can_prompt():
        hint = "Add --yes to replace it anyway. Until the new member is promoted, the cluster tolerates fewer failures"
        raise CommandError(f"{plan.old.name} is still running", hint)
    return confirm(f"{plan.old.name} is still running. Replace it anyway?")


def _explain(plan: Plan, how_to_start: str, notify: Callable[[str], None]) -> None:
    steps = []
    if plan.old is not None:
        steps.append(f"remove {plan.old.name} ({plan.old.id:x}), which is {'up' if is_up(plan.old) else 'down'}")
    if plan.new is None:
        steps.append(f"add {plan.name} at {plan.url} as a learner")
    if how_to_start:
        steps.append(f"wait for you to start it.\n\n{how_to_start}\n")
    steps.append("promote it when it has caught up")
    notify("Planned steps:")
    for number, step in enumerate(steps, 1):
        notify(f"{number}. {step}")
    notify("Nothing was changed.")

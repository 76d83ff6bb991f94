"""The output of `raftkv status`: a verdict, the remedies, and tables of the members and their links."""

from __future__ import annotations

import re
import shutil
import textwrap
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from raftkv.cli.output.quotas import print_quotas
from raftkv.display.escape import visible_line
from raftkv.display.units import milliseconds, rough_duration, size
from raftkv.observability.health.links import UNKNOWN, is_replicating, link_between, links
from raftkv.observability.health.quotas import prefix_quotas
from raftkv.observability.health.readings import (
    certificate_expiry_s,
    entries_behind,
    fsync_text,
    last_scrub_s,
    quota_bytes,
    quota_fraction,
    repairs,
    round_trip_s,
    used_bytes,
    version_of,
)
from raftkv.observability.health.summary import state_of, verdict

if TYPE_CHECKING:
    from raftkv.observability.health.findings import Finding
    from raftkv.observability.health.view import ClusterView, MemberView, Report

_PIPE_COLUMNS: Final = 100
_UNITS: Final = ((86400, "d"), (3600, "h"), (60, "m"))
_NO_BREAK: Final = "\N{NO-BREAK SPACE}"


def as_text(view: ClusterView, found: Sequence[Finding]) -> str:
    """Everything but the table."""
    lines = [*_wrapped(verdict(view, found))]
    steps = [f"{_where(each)}: {each.command}" if each.command else "" for each in found]
    first = next(filter(None, steps), "")
    if first:
        lines += ["", f"Next{first}"]
    for at, (each, step) in enumerate(zip(found, steps, strict=True)):
        lines += ["", *_wrapped(each.text, "- ")]
        lines += _wrapped(each.remedy, "  ") if each.remedy else []
        lines += [f"  Then{step}"] if step and step not in (first, *steps[:at]) else []
    return "\n".join(map(visible_line, lines))


def _where(finding: Finding) -> str:
    return f", on the machine of {finding.member}" if finding.is_there else ""


def _wrapped(text: str, first: str = "") -> list[str]:
    """A command between backticks stays on one line, so that it can be pasted."""
    width = shutil.get_terminal_size((_PIPE_COLUMNS, 24)).columns
    lines = textwrap.wrap(
        re.sub("`[^`]*`", lambda command: command[0].replace(" ", _NO_BREAK), visible_line(text)),
        max(40, min(width, _PIPE_COLUMNS)),
        initial_indent=first,
        subsequent_indent=" " * len(first),
        break_long_words=False,
        break_on_hyphens=False,
    )
    return [line.replace(_NO_BREAK, " ") for line in lines]


def print_table(view: ClusterView, now_s: float, is_pretty: bool) -> None:
    from raftkv.cli.output.pretty import Column, Screen, console, table

    columns = (
        Column("MEMBER", "bold"),
        Column("STATE"),
        Column("IN USE", is_number=True),
        Column("BEHIND", is_number=True),
        Column("FSYNC", is_number=True, is_optional=True, hides_if_empty=True),
        Column("RTT", is_number=True, is_optional=True, hides_if_empty=True),
        Column("CERTIFICATE", is_number=True, is_optional=True, hides_if_empty=True),
        Column("VERSION", is_optional=True, hides_if_empty=True),
        Column("SCRUBBED", is_number=True, is_optional=True, hides_if_empty=True),
        Column("REPAIRED", is_number=True, hides_if_empty=True),
    )
    screen = console() if is_pretty else Screen(highlight=False, force_terminal=False, width=_PIPE_COLUMNS)
    with screen:  # buffers the output
        table(columns, [_row(view, each, now_s) for each in view.members], screen)
        if any(each.state != UNKNOWN for each in links(view)):
            screen.line()
            targets = (Column(f"to {visible_line(each.name)}", is_number=True) for each in view.members)
            rows = [[source.name, *(_link(source, target) for target in view.members)] for source in view.members]
            table((Column("LINK FROM", "bold"), *targets), rows, screen)
        if quotas := prefix_quotas(view):
            screen.line()
            print_quotas(quotas, screen)


def _row(view: ClusterView, member: MemberView, now_s: float) -> list[str]:
    state = state_of(view, member)
    if member.report is None:
        return [member.name, state, *["-"] * 8]
    expiry_s = certificate_expiry_s(member)
    return [
        member.name,
        state,
        _store(member.report),
        _behind(view, member),
        fsync_text(member) or "-",
        milliseconds(round_trip_s(member)),
        "-" if expiry_s is None else _days((expiry_s - now_s) / 86400),
        version_of(member),
        _ago(last_scrub_s(member), now_s),
        _ago(max((each["time_s"] for each in repairs(member)), default=None), now_s),
    ]


def _behind(view: ClusterView, member: MemberView) -> str:
    behind = entries_behind(view, member)
    return f"{behind:,}" if behind or is_replicating(view, member) else "unknown"


def _link(source: MemberView, target: MemberView) -> str:
    if source is target:
        return "-"
    link = link_between(source, target)
    return link.fault or (link.state if link.round_trip_s is None else milliseconds(link.round_trip_s))


def _ago(time_s: float | None, now_s: float) -> str:
    if time_s is None:
        return "-"
    age_s = max(now_s - time_s, 0)
    unit_s, unit = next((each for each in _UNITS if age_s >= each[0]), (1, "s"))
    return f"{age_s // unit_s:.0f}{unit} ago"


def _days(days: float) -> str:
    if 0 <= days < 1:
        return rough_duration(days * 86400)
    return "expired" if days < 0 else "1 day" if round(days) == 1 else f"{days:.0f} days"


def _store(report: Report) -> str:
    share = f", {quota_fraction(report):.0%}" if quota_bytes(report) else ""
    return f"{size(used_bytes(report))}{share}"

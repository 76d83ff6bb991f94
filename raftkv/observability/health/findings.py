"""Lists the problems of a cluster, the worst first, each with what to do about it.

The limits are those of the alerts in deploy/prometheus/raftkv.rules.yaml.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from enum import IntEnum
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import urlsplit

from raftkv.observability.health.commands import Caller, Commands, legend, supervisor_of
from raftkv.observability.health.drift import QUOTA, drifts
from raftkv.observability.health.readings import (
    certificate_end_s,
    entries_behind,
    has_full_disk,
    is_etcd,
    is_up,
    quota_bytes,
    quota_share,
    round_trip_s,
    sync_p99_s,
    version_of,
)
from raftkv.observability.health.view import EARLIER

if TYPE_CHECKING:
    from raftkv.observability.health.view import Seen, View

BEHIND: Final = 5000
"""Committed entries that a member has still to apply."""
QUOTA_SHARE: Final = 0.8
CERTIFICATE_DAYS: Final = 14
SLOW_SYNC_S: Final = 0.5
SLOW_TRIP_S: Final = 0.15
MANUAL: Final = "docs/operations"
EXPIRED: Final = "docs/operations/security.md, 'When certificates have expired'"


class Level(IntEnum):
    """How the cluster is if this is the worst finding."""

    DOWN = 0
    """It takes no writes."""
    ATTENTION = 1
    """It works, but something has to be done."""
    HEALTHY = 2


class Finding(NamedTuple):
    level: Level
    text: str
    remedy: str
    """Commands in it are between backticks."""
    command: str = ""
    """What to type next, if there is such a command."""
    member: str = ""
    is_there: bool = False
    """The command is for the machine of that member."""


def findings(view: View, now_s: float, caller: Caller) -> list[Finding]:
    commands = Commands(supervisor_of(view), caller)
    found = [
        *_no_majority(view, commands),
        *_alarms(view, commands),
        *(finding for seen in view.members for finding in _of_member(view, seen, now_s, commands)),
        *_strangers(view),
        *_silent(view),
        *_versions(view),
        *_settings(view),
    ]
    return sorted((_completed(each, commands) for each in found), key=lambda each: each.level)


def _completed(found: Finding, commands: Commands) -> Finding:
    return found._replace(
        remedy=f"{found.remedy} {legend(found.command)}".strip(),
        is_there=found.is_there and commands.is_remote and bool(found.command),
    )


def _no_majority(view: View, commands: Commands) -> Iterator[Finding]:
    up = [each for each in view.voters if is_up(each)]
    if len(up) < view.quorum:
        lost = [each for each in view.voters if not is_up(each)]
        down = " or ".join(each.name for each in lost)
        text = (
            f"The quorum is lost: only {len(up)} of {len(view.voters)} voting members can be reached, and "
            f"{view.quorum} are needed."
        )
        if any(_fails_with_tls(each) for each in lost):
            remedy = (
                f"Certificates may have expired. Then no member is lost, and new certificates are enough: {EXPIRED}."
            )
            yield Finding(Level.DOWN, text, remedy, "", down)
            return
        stopped = [each for each in lost if each.member.name]
        if not stopped:  # `member add` has raised the majority that is needed
            yield Finding(Level.DOWN, text, f"Start {down}, as `raftkv member add` said.", "", down)
            return
        names = " or ".join(each.name for each in stopped)
        missing = view.quorum - len(up)
        which = f"{names} again, with its"
        if missing > 1:
            which = f"at least {missing} of {', '.join(each.name for each in lost)} again, with their"
        remedy = f"Start {which} data. Only if that is impossible: {MANUAL}/recovery.md, 'When the majority is gone'."
        yield Finding(Level.DOWN, text, remedy, _start(stopped, commands), names, is_there=True)
    elif not view.leader_id:
        first = next((each for each in up if each.answer is not None), up[0])
        yield Finding(
            Level.DOWN,
            "There is no leader, though enough members are up.",
            "If this lasts longer than some seconds, the members do not reach each other: test the network from each "
            "of them.",
            _test_network(view, first, commands),
            first.name,
            is_there=True,
        )


def _start(members: Sequence[Seen], commands: Commands) -> str:
    """A process that is paused or hangs counts as running, so `start` would do nothing."""
    may_hang = any(_timed_out(each) for each in members)
    return commands.control("restart" if may_hang else "start", *(each.name for each in members))


def _test_network(view: View, source: Seen, commands: Commands) -> str:
    urls = (url for each in view.members if each is not source for url in each.member.peerURLs)
    return commands.doctor_network(source.name, urls)


def _replace(seen: Seen, commands: Commands) -> str:
    return commands.client("member", "replace", seen.name, next(iter(seen.member.peerURLs), "NEW-PEER-URL"))


def _alarms(view: View, commands: Commands) -> Iterator[Finding]:
    members = {each.member.ID: each for each in view.members}
    for member_id, kind in view.alarms:
        seen = members.get(member_id)
        name = seen.name if seen is not None else f"{member_id:x}"
        if kind == "NOSPACE":
            yield _no_space(view, seen, name, commands)
        elif kind != "CORRUPT":
            text = f"{name} has raised the alarm {kind}."
            yield Finding(Level.ATTENTION, text, "", commands.client("alarm", "list"), name)
        elif seen is not None:
            yield _corrupt(view, seen, commands)
        elif member_id:
            text = f"The alarm CORRUPT is still on for {name}, which is no longer a member."
            yield Finding(Level.DOWN, text, "Clear the alarm.", commands.client("alarm", "disarm"), name)
        else:
            text = "The data of the members differs, and it is not known whose is right."
            remedy = f"Compare their hashes, then see {MANUAL}/alerts.md, 'RaftkvStateDiffers'."
            yield Finding(Level.DOWN, text, remedy, commands.client("endpoint", "hashkv", "--cluster"))


def _corrupt(view: View, seen: Seen, commands: Commands) -> Finding:
    name = seen.name
    text = f"The data of {name} differs from that of the other members."
    stop = f"Stop {name}{_aside(commands.control('stop', name))}"
    disarm = f"clear the alarm: `{commands.client('alarm', 'disarm')}`"
    if len(view.members) == 1:
        remedy = (
            f"No other member has the data. {stop}, and restore a backup. See docs/operations/backup.md, 'Restore'."
        )
        return Finding(Level.DOWN, f"{name} has the alarm CORRUPT.", remedy, "", name)
    if is_etcd(view):
        remedy = (
            f"{stop}, and replace it by a member with an empty data directory. Then {disarm}. "
            f"See {MANUAL}/members.md, "
            "'Replacing a lost member'."
        )
        return Finding(Level.DOWN, text, remedy, _replace(seen, commands), name)
    remedy = (
        f"{stop}, and rebuild its store from a snapshot of another member. Then start it"
        f"{_aside(commands.control('start', name))}, and {disarm}. "
        f"See {MANUAL}/recovery.md, 'Rebuilding the store of a member'."
    )
    sources = (url for each in view.voters if each is not seen and each.answer for url in each.member.peerURLs)
    return Finding(Level.DOWN, text, remedy, commands.rebuild(name, next(sources, "PEER-URL")), name, is_there=True)


def _aside(command: str) -> str:
    return f" (`{command}`)" if command else ""


def _no_space(view: View, raiser: Seen | None, name: str, commands: Commands) -> Finding:
    effect = "so the cluster takes no puts. Reads and deletes work."
    disarm = commands.client("alarm", "disarm")
    responses = {each.name: each.answer for each in view.members if each.answer}
    full = [member for member, answer in responses.items() if quota_share(answer) >= QUOTA_SHARE]
    if full:
        name = min(full, key=lambda member: (quota_bytes(responses[member]), member != name))
        quota = quota_bytes(responses[name]) or 0
        roomy = [quota_bytes(answer) or -1 for member, answer in responses.items() if member not in full]
        larger = [each for each in roomy if each > quota or each < 0]
        if larger:
            text = f"{name} has a smaller quota than other members, {quota:,} bytes, and has reached it, {effect}"
            remedy = f"Restart {name} with --{QUOTA}={larger[0]}. If the alarm stays on after that: `{disarm}`."
            return Finding(Level.DOWN, text, remedy, "", name)
        newest = max(each.status.header.revision for each in responses.values())
        text = f"The store of {name} has no space left, {effect}"
        return Finding(Level.DOWN, text, _free_space(view, commands), commands.client("compact", str(newest)), name)
    disks = [each.name for each in view.members if has_full_disk(each)]
    if disks:
        name = name if name in disks else disks[0]
        text = f"The store of {name} has no space left, {effect}"
        remedy = f"Free disk space on {', '.join(disks)}: {MANUAL}/maintenance.md, 'A full disk'."
        return Finding(Level.DOWN, text, remedy, commands.disk_usage(name), name, is_there=True)
    if raiser is not None and raiser.answer is None:
        text = f"{name} has raised the alarm NOSPACE and does not respond, {effect}"
        remedy = f"The other members have space. Check the disk and the quota of {name}, and clear the alarm."
        return Finding(Level.DOWN, text, remedy, disarm, name)
    # etcd never ends this alarm by itself, nor does raftkv with --auto-disarm=false or if a client has raised it.
    text = "There is space again, but the alarm NOSPACE is still on, so the cluster takes no puts."
    return Finding(Level.DOWN, text, "Clear the alarm.", disarm, name)


def _free_space(view: View, commands: Commands) -> str:
    remedy = (
        f"`{commands.client('du')}` shows what fills the store. Delete what is not needed, then compact. Deleted keys "
        "cannot be brought back after that."
    )
    if not is_etcd(view):
        return remedy
    defragment, disarm = commands.client("defrag", "--cluster"), commands.client("alarm", "disarm")
    return f"{remedy} Then etcd needs `{defragment}` and `{disarm}`."


def _of_member(view: View, seen: Seen, now_s: float, commands: Commands) -> Iterator[Finding]:
    attention, name = Level.ATTENTION, seen.name
    answer = seen.answer
    if not seen.member.name:
        peer = ", ".join(seen.member.peerURLs)
        yield Finding(
            attention,
            f"The member {name} at {peer} was added, but has never started.",
            f"Start it as `raftkv member add` said, or take it out: {MANUAL}/members.md, 'Changing the members'.",
            "",
            name,
        )
        return
    if answer is None:
        # A corrupt member stops by itself, and starting it does not help. The alarm has the remedy.
        if (seen.member.ID, "CORRUPT") not in view.alarms:
            yield _unreached(view, seen, commands)
        return
    status = answer.status
    if seen.member.isLearner:
        yield Finding(
            attention,
            f"{name} is a learner: it gets all data, but has no vote.",
            "Let it vote when it has caught up.",
            commands.client("member", "promote", f"{seen.member.ID:x}"),
            name,
        )
    elif answer.login_error and status.leader and view.leader_id and not view.alarms:
        yield Finding(
            attention,
            f"{name} runs and has a leader, but the login there failed: {answer.login_error}.",
            "Try again. If it fails again, see its log.",
            commands.client("status"),
            name,
        )
    if not status.leader and view.leader_id:
        yield Finding(
            attention,
            f"{name} has no leader, but others have. It is cut off from them.",
            f"Test the network from {name}. Its log says why it cannot reach a member.",
            _test_network(view, seen, commands),
            name,
            is_there=True,
        )
    behind = entries_behind(view, seen)
    if behind is not None and behind > BEHIND:
        yield Finding(
            attention,
            f"{name} is {behind:,} log entries behind.",
            "Wait if the number gets smaller. If it does not, its disk or its processor is too slow.",
            commands.client("status"),
            name,
        )
    if has_full_disk(seen):
        yield Finding(
            attention,
            f"The disk of {name} is full, so it falls behind.",
            "Free disk space there, and it catches up by itself.",
            commands.disk_usage(name),
            name,
            is_there=True,
        )
    if quota_share(answer) >= QUOTA_SHARE and not view.alarms:
        yield Finding(
            attention,
            f"The store of {name} uses {quota_share(answer):.0%} of its quota. When that is full, puts are rejected.",
            _free_space(view, commands),
            commands.client("compact", str(status.header.revision)),
            name,
        )
    yield from _slow(view, seen, commands)
    end_s = certificate_end_s(seen)
    if end_s is not None and end_s < now_s + CERTIFICATE_DAYS * 86400:
        verb = "ends" if end_s > now_s else "has ended"
        yield Finding(
            attention,
            f"A certificate of {name} {verb} on {datetime.fromtimestamp(end_s, UTC):%Y-%m-%d}.",
            "Replace its file. No restart is needed: docs/operations/security.md, 'Renewing certificates'.",
            "",
            name,
        )


def _fails_with_tls(seen: Seen) -> bool:
    """Then a program listens there, and is probably the member."""
    return "TLS: " in seen.why


def _timed_out(seen: Seen) -> bool:
    return any(words in seen.why for words in ("timed out", "in time", "deadline exceeded"))


def _unreached(view: View, seen: Seen, commands: Commands) -> Finding:
    if seen.why == EARLIER:
        return Finding(Level.ATTENTION, f"{seen.name} does not answer here: {EARLIER}.", "Upgrade it.", "", seen.name)
    name, hosts = seen.name, {_host(url) for url in seen.member.peerURLs}
    if _fails_with_tls(seen):
        return Finding(
            Level.ATTENTION,
            f"{name} cannot be asked, but a program listens there: {seen.why}.",
            "The member is not lost, so do not replace it. Its certificate does not fit --cacert, or may have expired: "
            f"{EXPIRED}.",
            "",
            name,
        )
    if seen.is_connected:
        return Finding(
            Level.ATTENTION,
            f"{name} runs, because other members are connected to it. But it cannot be asked from here: {seen.why}.",
            "It may be paused or still starting. If not, check the firewall, and that it advertises an address that "
            "clients can reach.",
            "",
            name,
        )
    where = f" on {', '.join(sorted(hosts))}" if commands.is_remote else ""
    remedy = f"Start it{where}, and it catches up by itself."
    if view.leader_id:  # without one, members cannot be changed
        remedy += f" If its data is lost: `{_replace(seen, commands)}`"
    text = f"{name} is down: {seen.why or 'it advertises no address'}."
    return Finding(Level.ATTENTION, text, remedy, _start([seen], commands), name, is_there=True)


def _host(url: str) -> str:
    try:
        return urlsplit(url).hostname or url
    except ValueError:  # etcd stores more than Python can split, and older versions of Python can split more
        return url


def _slow(view: View, seen: Seen, commands: Commands) -> Iterator[Finding]:
    sync_s, trip_s = sync_p99_s(seen), round_trip_s(seen)
    if sync_s is not None and sync_s >= SLOW_SYNC_S:
        yield Finding(
            Level.ATTENTION,
            f"The disk of {seen.name} is slow: one sync in a hundred takes up to {sync_s:.1f} s.",
            "Move other programs away from this disk, or the log to a faster one. Test a disk before you use it.",
            commands.doctor_disk(seen.name),
            seen.name,
            is_there=True,
        )
    if trip_s is not None and trip_s >= SLOW_TRIP_S:
        yield Finding(
            Level.ATTENTION,
            f"A message from {seen.name} to another member and back takes {trip_s * 1000:.0f} ms.",
            "Move the members closer together, or use longer timeouts. Measure from its machine.",
            _test_network(view, seen, commands),
            seen.name,
            is_there=True,
        )


def _strangers(view: View) -> Iterator[Finding]:
    for answer in view.strangers:
        other = answer.status.header.cluster_id
        yield Finding(
            Level.ATTENTION,
            f"{answer.endpoint} belongs to another cluster: its id is {other:x}, not {view.cluster_id:x}.",
            "If it should belong to this one, it was started with an empty directory or another --initial-cluster. "
            f"Stop it, then see {MANUAL}/members.md, 'Replacing a lost member'.",
        )


def _silent(view: View) -> Iterator[Finding]:
    """Addresses that are of no use, while the members themselves answer. Others are told as members that are down."""
    if all(each.answer is not None for each in view.members):
        for answer in view.silent:
            yield Finding(
                Level.ATTENTION,
                f"{answer.endpoint} does not answer: {answer.why}. All members answer at other addresses.",
                "Correct --endpoints.",
            )


def _versions(view: View) -> Iterator[Finding]:
    versions = {each.name: version_of(each) for each in view.members if each.answer and each.answer.pages}
    newest = max(versions.values(), key=_order, default="")
    for name, version in versions.items():
        if version != newest:
            yield Finding(
                Level.ATTENTION,
                f"{name} runs {version}, and other members {newest}.",
                "Finish the upgrade: install the new release there and restart it. See docs/operations/upgrading.md.",
                "",
                name,
            )


def _settings(view: View) -> Iterator[Finding]:
    for drift in drifts(view):
        values = "; ".join(f"{value} on {', '.join(names)}" for value, names in drift.members.items())
        yield Finding(
            Level.ATTENTION,
            f"The members differ in --{drift.setting}: {values}. {drift.consequence}",
            "Give all members the same setting, and restart those that change, one at a time.",
            "",
            next(iter(drift.members.values()))[0],
        )


def _order(version: str) -> tuple[list[int], str]:
    return [int(each) for each in re.findall(r"\d{1,9}", version)[:3]], version

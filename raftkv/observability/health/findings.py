"""Lists the problems of a cluster, worst first, each with its remedy.

A command changes something only if the cause is known. Otherwise it finds the cause.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from enum import IntEnum
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import urlsplit

from raftkv.display.units import rough_duration, size
from raftkv.observability.health.commands import Caller, Commands, legend, supervisor_of
from raftkv.observability.health.conditions import REMEDIES
from raftkv.observability.health.drift import QUOTA, drifts
from raftkv.observability.health.links import broken_links, leader_has_quorum, links, may_have_quorum_elsewhere, sides
from raftkv.observability.health.quotas import prefix_quotas
from raftkv.observability.health.readings import (
    cas,
    certificates,
    entries_behind,
    has_full_disk,
    has_only_totals,
    has_stalled_disk,
    history_fills_quota_s,
    is_etcd,
    is_open_despite_root_password,
    is_stopped,
    is_up,
    latest_sync_p99_s,
    metric,
    not_serving,
    postponed_work,
    quota_bytes,
    quota_fraction,
    repairs,
    round_trip_s,
    sides_with_unusable_files,
    timeout_factor,
    twin_members,
    version_of,
)
from raftkv.observability.health.splits import sides_of_split
from raftkv.observability.health.thresholds import (
    CA_DAYS,
    CERTIFICATE_DAYS,
    MAX_ENTRIES_BEHIND,
    OVERDUE_S,
    QUOTA_FRACTION,
    REPAIR_DAYS,
    SETTLED_LINK_S,
    SLOW_ROUND_TRIP_S,
    SLOW_SYNC_S,
    is_due,
)
from raftkv.observability.health.view import Outage

if TYPE_CHECKING:
    from raftkv.observability.health.view import ClusterView, MemberView, Report

MANUAL: Final = "docs/operations"
EXPIRED: Final = "docs/operations/security.md, 'When certificates have expired'"
_PREVENT_FULL: Final = "Members with --auto-compaction-on-quota compact the oldest history by themselves."
_COMPACT_NOW: Final = (
    "If history fills it, this command discards it all at once. A new retention may first wait for its whole period."
)
_NO_ADDRESS: Final = "it advertises no address"
_RENEW: Final = f"Certificates may have expired. If so, no member is lost and renewing them is enough: {EXPIRED}."


class Level(IntEnum):
    """The severity of a finding. The worst one is the health of the cluster."""

    DOWN = 0
    """The cluster rejects writes, or at least all members that responded do."""
    ATTENTION = 1
    """The cluster works, but an operator must act."""
    HEALTHY = 2
    """Worth knowing, but it may be intended."""


class Finding(NamedTuple):
    level: Level
    text: str
    remedy: str
    """Commands in it are between backticks."""
    command: str = ""
    """The next command to run, if there is one."""
    member: str = ""
    is_there: bool = False
    """The command must be run on the machine of that member."""
    merged: tuple[str, ...] = ()
    """The names of the members that this says the same of. In JSON each has an entry, where programs look it up."""


def findings(view: ClusterView, now_s: float, caller: Caller) -> list[Finding]:
    commands = Commands(supervisor_of(view), caller)
    found = [
        *_split(view),
        *_stalled_disks(view),
        *_no_quorum(view, commands),
        *_not_serving(view),
        *_alarms(view, commands),
        *_network(view, commands),
        *_faulty_links(view, commands),
        *(finding for member in view.members for finding in _of_member(view, member, now_s, commands)),
        *_recent_corruption(view, now_s),
        *_full_prefixes(view, commands),
        *_foreign_endpoints(view),
        *_unused_endpoints(view),
        *_versions(view),
        *_settings(view),
        *_authentication_off(view, commands),
    ]
    return sorted((_completed(each, commands) for each in found), key=lambda each: each.level)


def _completed(found: Finding, commands: Commands) -> Finding:
    suggested = " ".join([found.command, *found.remedy.split("`")[1::2]])
    return found._replace(
        remedy=f"{found.remedy} {legend(suggested)}".strip(),
        is_there=found.is_there and commands.is_remote and bool(found.command),
    )


def _split(view: ClusterView) -> Iterator[Finding]:
    if apart := sides_of_split(view):
        yield Finding(
            Level.ATTENTION,
            f"{', '.join(apart)} seem to be one cluster, but are separate ones: a write reaches only one side.",
            f"Stop the clients, and choose one side: {MANUAL}/recovery.md, 'Two clusters have the same id'.",
        )


def _stalled_disks(view: ClusterView) -> Iterator[Finding]:
    working = sum((is_up(each) or each.is_connected) and not has_stalled_disk(each) for each in view.voters)
    for member in filter(has_stalled_disk, view.members):
        yield Finding(
            Level.ATTENTION if working >= view.quorum else Level.DOWN,
            f"The disk on {member.name} is stalled: writes to it do not return, so the member cannot apply changes.",
            REMEDIES["stalled"],
            "",
            member.name,
        )


def _not_serving(view: ClusterView) -> Iterator[Finding]:
    any_serves = any(is_up(each) and not_serving(each) is None for each in view.voters)
    for member in view.members:
        why = not_serving(member)
        if why is not None and not has_stalled_disk(member) and not has_full_disk(member):  # those have their own
            text = f"{member.name} does not serve: {why.reason}."
            yield Finding(Level.ATTENTION if any_serves else Level.DOWN, text, why.remedy, "", member.name)


def _recent_corruption(view: ClusterView, now_s: float) -> Iterator[Finding]:
    mismatch_s = max((metric(each, "raftkv_hash_mismatch_timestamp_seconds") or 0 for each in view.members), default=0)
    if mismatch_s and now_s - mismatch_s < 86400 and not view.alarms:  # an alarm has its own finding
        # The member that was wrong is repaired, or has a finding of its own.
        text = f"The members found that their data differed, {rough_duration(now_s - mismatch_s)} ago."
        yield Finding(Level.HEALTHY, text, f"Find the cause: {MANUAL}/alerts.md, 'RaftkvStateDiffers'.")
    for member in view.members:
        recent = [each for each in repairs(member) if now_s - each["time_s"] < REPAIR_DAYS * 86400]
        if lost := [each for each in recent if each.get("lost_history_before") and now_s - each["time_s"] < 86400]:
            yield Finding(
                Level.ATTENTION,
                f"{member.name} has lost the history before revision {lost[-1]['lost_history_before']} to corruption.",
                f"No live key was lost. Check its disk: {MANUAL}/alerts.md, 'RaftkvHistoryLost'.",
                "",
                member.name,
            )
        if (found_s := metric(member, "raftkv_scrub_bad_page_timestamp_seconds")) and now_s - found_s < 86400:
            text = f"{member.name} has found pages that were intact in memory, but corrupt on its disk."
            yield Finding(
                Level.ATTENTION, text, f"Check its disk: {MANUAL}/alerts.md, 'RaftkvBadPages'.", "", member.name
            )
        if (count := len(recent)) > 1:
            yield Finding(
                Level.ATTENTION,
                f"{member.name} has repaired corrupt data {count} times within {REPAIR_DAYS} days.",
                f"Its disk or memory is probably failing: {MANUAL}/alerts.md, 'RaftkvRepeatedRepairs'.",
                "",
                member.name,
            )


def _no_quorum(view: ClusterView, commands: Commands) -> Iterator[Finding]:
    up = [each for each in view.voters if is_up(each)]
    if may_have_quorum_elsewhere(view):
        yield _minority(view, commands)._replace(merged=tuple(each.name for each in _lost(view)))
    elif len(up) < view.quorum:
        lost = [each for each in view.voters if not is_up(each)]
        down = " or ".join(each.name for each in lost)
        text = (
            f"Quorum is lost: only {len(up)} of {len(view.voters)} voting members can be reached, and "
            f"{view.quorum} are needed."
        )
        if any(_fails_with_tls(each) for each in lost):
            yield Finding(Level.DOWN, text, _RENEW, "", down)
            return
        absent = [each for each in lost if each.info.name]
        if not absent:  # `member add` has raised the quorum
            remedy = f"Start {down} with the settings that `raftkv member add` printed."
            if len(up) == 1:  # no other voter has data
                remedy += (
                    f" If that is impossible, as with a wrong URL, restart {up[0].name} once with --force-new-cluster: "
                    "it keeps its data, and removes all other members."
                )
            yield Finding(Level.DOWN, text, remedy, "", down)
            return
        names = " or ".join(each.name for each in absent)
        missing = view.quorum - len(up)
        which, their = (f"at least {missing} of {_names(lost)}", "their") if missing > 1 else (names, "its")
        if all(_needs_start(view, each) for each in absent):
            remedy = (
                f"Start {which} again, with {their} data. Only if that is impossible: {MANUAL}/recovery.md, "
                "'When the majority is gone'."
            )
            command = commands.control("start", *(each.name for each in absent))
            yield Finding(Level.DOWN, text, remedy, command, names, is_there=True)
        else:  # each has a finding of its own, with the remedy that fits it
            yield Finding(Level.DOWN, text, f"Bring back {which}, with {their} data.", "", names)


def _minority(view: ClusterView, commands: Commands) -> Finding:
    """Disaster recovery is never advised here: if the others are working, it would split the cluster."""
    silent = [each for each in view.voters if each.report is None and each.info.name]
    silent += [each for each in _lost(view) if each.info.isLearner]
    text = (
        f"No response from {_names(silent)}{_errors(view, silent)}. From here, members that are down look the same as "
        "a majority that keeps working beyond a network partition."
    )
    if any(map(_fails_with_tls, silent)):
        return Finding(Level.DOWN, text, _RENEW, "", _names(silent))
    warning = (
        "Do not restore or recreate the cluster while they may be running: that would split it. "
        f"See {MANUAL}/health.md, 'Links and partitions'."
    )
    if not commands.is_remote:
        return Finding(Level.DOWN, text, f"{_ask_supervisor(silent)} {warning}", commands.check(), _names(silent))
    remedy = (
        "Check them directly, in their consoles or with `raftkv status`. If they are running, repair the network. If "
        f"not, start them with their data{_in_parentheses(commands.control('start'))}. {warning}"
    )
    here = next((each for each in view.members if each.report is not None), silent[0])
    return _network_fault(view, here, text, remedy, commands)._replace(level=Level.DOWN)


def _network(view: ClusterView, commands: Commands) -> list[Finding]:
    """A partition is one finding, however many members it hides or leaves without a leader."""
    if may_have_quorum_elsewhere(view):  # `_minority` has it
        return []
    found = [*_broken_links(view, commands), *_down_or_partitioned(view, commands)]
    up = [each for each in view.voters if is_up(each)]
    if len(up) < view.quorum or leader_has_quorum(view):
        return found or list(_without_leader(view, commands))
    text = (
        "The leader cannot reach a majority."
        if view.leader_id
        else "There is no leader, although enough members are up."
    )
    if found:
        return [found[0]._replace(level=Level.DOWN, text=f"{text} {found[0].text}"), *found[1:]]
    first = next((each for each in up if each.report is not None), up[0])
    remedy = (
        "If this lasts longer than a few seconds, the members cannot reach each other: test the network from each "
        "of them."
    )
    return [_network_fault(view, first, text, remedy, commands)._replace(level=Level.DOWN)]


def _without_leader(view: ClusterView, commands: Commands) -> Iterator[Finding]:
    """This shows a partition before the links do."""
    members = [each for each in view.members if each.report is not None and not each.report.status.leader]
    if members and view.leader_id:
        has, it_is = ("has", "It is") if len(members) == 1 else ("have", "They are")
        text = f"{_names(members)} {has} no leader, but other members do. {it_is} partitioned from the leader."
        remedy = f"Test the network from {members[0].name}. Its logs show why it cannot reach a peer."
        yield _network_fault(view, members[0], text, remedy, commands)._replace(
            merged=tuple(each.name for each in members)
        )


def _broken_links(view: ClusterView, commands: Commands) -> Iterator[Finding]:
    broken = broken_links(view)
    if not broken:
        return
    if len(groups := sides(view)) > 1:
        text = f"The network is partitioned: {' | '.join(map(_names, groups))}."
    else:
        unreached = ((each, [link.target for link in broken if link.source is each]) for each in view.members)
        cuts = "; ".join(f"{source.name} cannot reach {_names(targets)}" for source, targets in unreached if targets)
        text = f"Links between running members are down: {cuts}."
    source = max((each.source for each in broken), key=lambda member: sum(each.source is member for each in broken))
    remedy = (
        "Check firewalls, proxies, DNS, the MTU and peer certificates; the members' logs give the reason. They "
        "reconnect by themselves. Until then, stopping a member may stop all writes."
    )
    yield _network_fault(view, source, text, remedy, commands)


def _has_broken_link(view: ClusterView, member: MemberView) -> bool:
    return any(member.id in (each.source.id, each.target.id) for each in broken_links(view))


def _faulty_links(view: ClusterView, commands: Commands) -> Iterator[Finding]:
    if faulty := [each for each in links(view) if each.fault]:
        listed = "; ".join(f"{each.source.name} to {each.target.name} is {each.fault}" for each in faulty)
        remedy = (
            "An unstable link keeps reconnecting: check proxies, firewalls, the MTU, and whether a member keeps "
            "restarting. A congested one needs more bandwidth, unless a member is just catching up."
        )
        text = f"Writes may time out on some links: {listed}."
        yield _network_fault(view, faulty[0].source, text, remedy, commands)


def _network_fault(view: ClusterView, source: MemberView, text: str, remedy: str, commands: Commands) -> Finding:
    """A finding about the links of `source`. `remedy` is for a network between machines.

    On one machine the fault is usually injected, and may affect only the members' own connections, so that a network
    test misses it.
    """
    if not commands.is_remote:
        remedy = (
            f"If links were cut or delayed on purpose, `{commands.heal()}` restores them. Otherwise check the members' "
            "logs, and the load on the machine."
        )
        return Finding(Level.ATTENTION, text, remedy, commands.check(), source.name)
    urls = (url for each in view.members if each is not source for url in each.info.peerURLs)
    return Finding(
        Level.ATTENTION, text, remedy, commands.doctor_network(source.name, urls), source.name, is_there=True
    )


def _names(members: Sequence[MemberView]) -> str:
    return ", ".join(each.name for each in members)


def _needs_start(view: ClusterView, member: MemberView) -> bool:
    """Whether its process is known not to run."""
    return is_stopped(view, member) and not member.outage & (Outage.REPAIRING | Outage.STARTING)


def _ask_supervisor(members: Sequence[MemberView]) -> str:
    """The remedy that goes with `Commands.check` on one machine."""
    stopped = "" if all(map(is_up, members)) else "stopped, "
    return f"Find out whether {'it is' if len(members) == 1 else 'they are'} {stopped}paused or cut off."


def _can_change_members(view: ClusterView) -> bool:
    """That takes a quorum. A leader that has lost it keeps its role for an election timeout or two."""
    return bool(view.leader_id) and sum(is_up(each) or each.is_connected for each in view.voters) >= view.quorum


def _replace(member: MemberView, commands: Commands) -> str:
    return commands.client("member", "replace", member.name, next(iter(member.info.peerURLs), "NEW-PEER-URL"))


def _alarms(view: ClusterView, commands: Commands) -> Iterator[Finding]:
    for member_id, kind in view.alarms:
        member = view.member(member_id)
        name = member.name if member is not None else f"{member_id:x}"
        if kind == "NOSPACE":
            yield _no_space(view, member, name, commands)
        elif kind != "CORRUPT":
            text = f"{name} has raised the {kind} alarm."
            yield Finding(Level.ATTENTION, text, "", commands.client("alarm", "list"), name)
        elif member is not None:
            yield _corrupt(view, member, commands)
        elif member_id:
            text = f"The CORRUPT alarm is still active for {name}, which is no longer a member."
            yield Finding(Level.DOWN, text, "Clear the alarm.", commands.client("alarm", "disarm"), name)
        else:
            text = "The members' data has diverged, and it is unclear which is correct."
            remedy = f"Compare their hashes, then see {MANUAL}/alerts.md, 'RaftkvStateDiffers'."
            yield Finding(Level.DOWN, text, remedy, commands.client("endpoint", "hashkv", "--cluster"))


def _corrupt(view: ClusterView, member: MemberView, commands: Commands) -> Finding:
    name = member.name
    text = f"The data on {name} has diverged from the other members."
    stop = f"Stop {name}{_in_parentheses(commands.control('stop', name))}"
    disarm = f"clear the alarm: `{commands.client('alarm', 'disarm')}`"
    if len(view.members) == 1:
        remedy = (
            f"No other member has the data. {stop}, and restore a backup. See docs/operations/backup.md, 'Restore'."
        )
        return Finding(Level.DOWN, f"{name} has an active CORRUPT alarm.", remedy, "", name)
    if is_etcd(view):
        remedy = (
            f"{stop}, and replace it with a member with an empty data directory. Then {disarm}. "
            f"See {MANUAL}/members.md, "
            "'Replacing a lost member'."
        )
        return Finding(Level.DOWN, text, remedy, _replace(member, commands), name)
    remedy = (
        f"{stop}, and rebuild its store from a snapshot of another member. Then start it"
        f"{_in_parentheses(commands.control('start', name))}, and {disarm}. "
        f"See {MANUAL}/recovery.md, 'Rebuilding the store of a member'."
    )
    sources = (url for each in view.voters if each is not member and each.report for url in each.info.peerURLs)
    return Finding(Level.DOWN, text, remedy, commands.rebuild(name, next(sources, "PEER-URL")), name, is_there=True)


def _in_parentheses(command: str) -> str:
    return f" (`{command}`)" if command else ""


def _no_space(view: ClusterView, raiser: MemberView | None, name: str, commands: Commands) -> Finding:
    effect = "so the cluster rejects puts. Reads and deletes work."
    disarm = commands.client("alarm", "disarm")
    reports = {each.name: each.report for each in view.members if each.report}
    full = [member for member, report in reports.items() if quota_fraction(report) >= QUOTA_FRACTION]
    if full:
        name = min(full, key=lambda member: (quota_bytes(reports[member]), member != name))
        quota = quota_bytes(reports[name]) or 0
        other_quotas = [quota_bytes(report) or -1 for member, report in reports.items() if member not in full]
        larger = [each for each in other_quotas if each > quota or each < 0]
        if larger:
            text = f"{name} has a smaller quota than other members, {quota:,} bytes, and has reached it, {effect}"
            remedy = f"Restart {name} with --{QUOTA}={larger[0]}. If the alarm is still active: `{disarm}`."
            return Finding(Level.DOWN, text, remedy, "", name)
        newest = max(each.status.header.revision for each in reports.values())
        text = f"The store on {name} has no space left, {effect}"
        remedy = f"{_COMPACT_NOW} {_free_space(view, commands)}"
        return Finding(Level.DOWN, text, remedy, commands.client("compact", str(newest)), name)
    disks = [each.name for each in view.members if has_full_disk(each)]
    if disks:
        name = name if name in disks else disks[0]
        text = f"The store on {name} has no space left, {effect}"
        remedy = f"Free disk space on {', '.join(disks)}: {MANUAL}/maintenance.md, 'A full disk'."
        return Finding(Level.DOWN, text, remedy, commands.disk_usage(name), name, is_there=True)
    if raiser is not None and raiser.report is None:
        text = f"{name} has raised the NOSPACE alarm and is not responding, {effect}"
        remedy = f"The other members have space. Check the disk and the quota of {name}, and clear the alarm."
        return Finding(Level.DOWN, text, remedy, disarm, name)
    # etcd never clears this alarm automatically. Nor does raftkv with --auto-disarm=false, or if a client raised it.
    text = "Space is available again, but the NOSPACE alarm is still active, so the cluster rejects puts."
    return Finding(Level.DOWN, text, "Clear the alarm.", disarm, name)


def _free_space(view: ClusterView, commands: Commands) -> str:
    remedy = (
        f"`{commands.client('du')}` shows what is using the space. Delete what is not needed, then compact. "
        "Deleted keys cannot be recovered after that."
    )
    defragment, disarm = commands.client("defrag", "--cluster"), commands.client("alarm", "disarm")
    if is_etcd(view):
        return f"{remedy} Then etcd needs `{defragment}` and `{disarm}`."
    for each in view.members:
        if each.pages is not None and (error := each.pages.member.get("defragmentation_error")):
            return f"{each.name} cannot defragment its store, and keeps trying: {error}. Otherwise, {remedy}"
    remedy += f" If that frees too little, run `{defragment}`, or raise --{QUOTA}."
    is_history = any(history_fills_quota_s(each) is not None for each in view.members)
    return f"{remedy} {_PREVENT_FULL}" if is_history else remedy


def _of_member(view: ClusterView, member: MemberView, now_s: float, commands: Commands) -> Iterator[Finding]:
    attention, name = Level.ATTENTION, member.name
    report = member.report
    if not member.info.name:
        peer = ", ".join(member.info.peerURLs)
        remedy = "Start it with the settings that `raftkv member add` printed."
        if _can_change_members(view):
            remedy += f" Or remove it: `{commands.client('member', 'remove', f'{member.id:x}')}`"
        yield Finding(attention, f"Member {name} at {peer} was added, but has never started.", remedy, "", name)
        return
    postponed = " or ".join(postponed_work(member))
    if postponed or has_full_disk(member):
        effect = ", so it does not serve" if has_full_disk(member) and not_serving(member) else ""
        text = f"The disk on {name} is {'full' if has_full_disk(member) else 'nearly full'}{effect}."
        yield Finding(
            attention,
            f"{text} The member is not {postponed}." if postponed else text,
            REMEDIES["full"],
            commands.disk_usage(name),
            name,
            is_there=True,
        )
    if report is None:
        if _is_unexplained(view, member):
            yield from _unreachable(view, member, commands)
        return
    status = report.status
    if member.info.isLearner:
        # Beside three or five voters it may be a read replica, and its vote would add no failure tolerance.
        is_needed = len(view.voters) == 1 or len(view.voters) % 2 == 0
        yield Finding(
            attention if is_needed else Level.HEALTHY,
            f"{name} is a learner: it replicates all data, but does not vote.",
            f"{'Promote' if is_needed else 'If it should vote, promote'} it when it has caught up.",
            commands.client("member", "promote", f"{member.id:x}"),
            name,
        )
    elif report.login_error and status.leader and view.leader_id and not view.alarms:
        yield Finding(
            attention,
            f"{name} is running and has a leader, but logging in to it failed: {report.login_error}.",
            "Try again. If it fails again, see its logs.",
            commands.client("status"),
            name,
        )
    behind = entries_behind(view, member)
    if behind is not None and behind > MAX_ENTRIES_BEHIND and status.leader and not _has_broken_link(view, member):
        yield Finding(
            attention,
            f"{name} is {behind:,} log entries behind.",
            "Wait if the number is falling. Otherwise its disk or CPU is too slow.",
            commands.client("status"),
            name,
        )
    if not view.alarms:
        yield from _filling(view, member, report, commands)
    yield from _slow(view, member, commands)
    yield from _tls_files(member, now_s)
    if twins := twin_members(member):
        text = f"An earlier cluster with the same id knows {name} with other data, and still runs: {', '.join(twins)}."
        yield Finding(attention, text, f"Choose one: {MANUAL}/recovery.md, 'Two clusters have the same id'.", "", name)
    if (overdue_s := metric(member, "raftkv_content_hash_overdue_seconds") or 0) > OVERDUE_S:
        text = f"The comparison of the data of {name} with that of its peers is {rough_duration(overdue_s)} overdue."
        yield Finding(attention, text, f"See {MANUAL}/alerts.md, 'RaftkvContentUnchecked'.", "", name)


def _tls_files(member: MemberView, now_s: float) -> Iterator[Finding]:
    manual = f"{MANUAL}/security.md, 'Renewing certificates'"
    if unusable := sides_with_unusable_files(member):
        yield Finding(
            Level.ATTENTION,
            f"{member.name} cannot use its new TLS files ({', '.join(unusable)}), and keeps the previous ones.",
            f"Do not restart it: it would start with the new ones. Its log says what is wrong with them: {manual}.",
            "",
            member.name,
        )
    for what, expiries, days, remedy in (
        ("A certificate", certificates(member), CERTIFICATE_DAYS, "Replace its file. No restart is needed"),
        ("A CA", cas(member), CA_DAYS, "Give all members and clients a new one, or remove it if unused"),
    ):
        if due := [each.time_s for each in expiries if is_due(each.time_s - now_s, each.lifetime_s, days)]:
            verb, when = "expires" if min(due) > now_s else "expired", datetime.fromtimestamp(min(due), UTC)
            text = f"{what} of {member.name} {verb} on {when:%Y-%m-%d} at {when:%H:%M} UTC."
            yield Finding(Level.ATTENTION, text, f"{remedy}: {manual}.", "", member.name)


def _fails_with_tls(member: MemberView) -> bool:
    """A TLS error shows that something listens there, probably the member."""
    return Outage.TLS in member.outage


def _is_unexplained(view: ClusterView, member: MemberView) -> bool:
    """It has sent no report, and no other finding says why.

    A corrupt member stops by itself, and starting it does not help. The alarm has the remedy.
    """
    is_corrupt = (member.id, "CORRUPT") in view.alarms
    return member.report is None and bool(member.info.name) and not is_corrupt and not member.by_peers


def _unreachable(view: ClusterView, member: MemberView, commands: Commands) -> Iterator[Finding]:
    name = member.name
    if Outage.REPAIRING in member.outage:
        yield Finding(
            Level.ATTENTION,
            f"{name} is offline to repair corrupt data from its peers.",
            f"Keep the other members running. Its /readyz shows the progress: {MANUAL}/corruption.md.",
            "",
            name,
        )
    elif Outage.STARTING in member.outage:
        reason, _, remedy = member.error.partition(". ")  # a member without data names the remedy itself
        remedy = f"{remedy}." if remedy else REMEDIES["verifying" if "verifying" in reason else "starting"]
        yield Finding(Level.ATTENTION, f"{name} does not serve yet: {reason}.", remedy, "", name)
    elif _fails_with_tls(member):
        yield Finding(
            Level.ATTENTION,
            f"{name} accepts connections, but the request failed: {member.error}.",
            "The member is not lost, so do not replace it. Its certificate does not match --cacert, or may have "
            f"expired: {EXPIRED}.",
            "",
            name,
        )
    elif _needs_start(view, member) or (member.is_connected and not _is_behind_broken_link(view, member)):
        yield _silent(view, member, commands)


def _is_behind_broken_link(view: ClusterView, member: MemberView) -> bool:
    """A member asks its peers over its links, so the finding of `_broken_links` explains why there is no report."""
    return view.is_from_member and _has_broken_link(view, member)


def _silent(view: ClusterView, member: MemberView, commands: Commands) -> Finding:
    """A member that has given no reason for not responding, and is known either to run or to be down."""
    name, error = member.name, member.error or _NO_ADDRESS
    if not member.is_connected:
        remedy = f"Start it{_on_hosts([member], commands)}, and it will catch up.{_if_lost(view, [member], commands)}"
        command = commands.control("start", name)
        return Finding(Level.ATTENTION, f"{name} is down: {error}.", remedy, command, name, is_there=True)
    if commands.is_remote:
        path = "that it advertises an address that clients can reach"
        if view.is_from_member:
            path = "the link to it from this member"
        remedy, command = f"It may be paused or still starting. If not, check the firewall, and {path}.", ""
    else:
        remedy, command = _ask_supervisor([member]), commands.check()
    text = f"{name} is connected to its peers, but unreachable from here: {error}."
    return Finding(Level.ATTENTION, text, remedy, command, name, is_there=True)


def _lost(view: ClusterView) -> list[MemberView]:
    """The members that nobody hears from, for no known reason."""
    silent = (each for each in view.members if _is_unexplained(view, each) and not each.is_connected)
    return [each for each in silent if not is_stopped(view, each) and not _fails_with_tls(each)]


def _errors(view: ClusterView, members: Sequence[MemberView]) -> str:
    """A member cannot tell why a peer does not respond."""
    errors = dict.fromkeys(each.error or _NO_ADDRESS for each in members)
    return "" if view.is_from_member else f": {'; '.join(errors)}"


def _down_or_partitioned(view: ClusterView, commands: Commands) -> Iterator[Finding]:
    members = _lost(view)
    if not members:
        return
    names, merged = _names(members), tuple(each.name for each in members)
    are, they, them, hung = ("is", "it", "it", "it if it hangs")
    if len(members) > 1:
        are, they, them, hung = ("are", "they", "them", "those that hang")
    if commands.is_remote:
        remedy = (
            f"If {they} {are} running, repair the network to {them}, or restart {hung}. Otherwise start {them}"
            f"{_on_hosts(members, commands)}{_in_parentheses(commands.control('start'))}, and {they} will catch up."
            f"{_if_lost(view, members, commands)}"
        )
    else:
        remedy = _ask_supervisor(members)
    text = f"{names} {are} down or partitioned{_errors(view, members)}."
    yield Finding(Level.ATTENTION, text, remedy, commands.check(), names, is_there=True, merged=merged)


def _on_hosts(members: Sequence[MemberView], commands: Commands) -> str:
    hosts = sorted({_host(url) for each in members for url in each.info.peerURLs})
    return f" on {', '.join(hosts)}" if commands.is_remote else ""


def _if_lost(view: ClusterView, members: Sequence[MemberView], commands: Commands) -> str:
    replace = " or ".join(f"`{_replace(each, commands)}`" for each in members)
    whose = "its data" if len(members) == 1 else "the data of one"
    return f" If {whose} is lost: {replace}" if _can_change_members(view) else ""


def _host(url: str) -> str:
    try:
        return urlsplit(url).hostname or url
    except ValueError:  # etcd accepts URLs that urlsplit rejects, especially in newer versions of Python
        return url


def _filling(view: ClusterView, member: MemberView, report: Report, commands: Commands) -> Iterator[Finding]:
    name, used = member.name, quota_fraction(report)
    history_bytes = int(metric(member, "raftkv_history_bytes") or 0)
    full_in_s = history_fills_quota_s(member)
    expendable_bytes = history_bytes if metric(member, "raftkv_auto_compaction_on_quota") else 0
    text = f"The store on {name} uses {used:.0%} of its quota. At 100%, puts are rejected."
    compact = commands.client("compact", str(report.status.header.revision))
    if full_in_s is not None:
        text += f" History takes {size(history_bytes)}, and will fill the store in about {rough_duration(full_in_s)}."
        remedy = f"{_PREVENT_FULL} Or discard all history now."
        yield Finding(Level.ATTENTION, text, remedy, compact, name)
    elif used - expendable_bytes / (quota_bytes(report) or 1) >= QUOTA_FRACTION:
        yield Finding(Level.ATTENTION, text, _free_space(view, commands), compact, name)


def _slow(view: ClusterView, member: MemberView, commands: Commands) -> Iterator[Finding]:
    sync_s, trip_s = latest_sync_p99_s(member), round_trip_s(member, SETTLED_LINK_S)
    if sync_s is not None and sync_s >= SLOW_SYNC_S * timeout_factor(member):
        when = " since its start" if has_only_totals(member) else ""
        yield Finding(
            Level.ATTENTION,
            f"The disk on {member.name} is slow: fsync p99{when} is up to {sync_s:.1f} s.",
            "Move other workloads off this disk, or the WAL to a faster one. Test a disk before you use it.",
            commands.doctor_disk(member.name),
            member.name,
            is_there=True,
        )
    if trip_s is not None and trip_s >= SLOW_ROUND_TRIP_S * timeout_factor(member):
        text = f"A round trip from {member.name} to a peer takes {trip_s * 1000:.0f} ms."
        remedy = "Move the members closer together, or use longer timeouts. Measure from its machine."
        yield _network_fault(view, member, text, remedy, commands)


def _full_prefixes(view: ClusterView, commands: Commands) -> Iterator[Finding]:
    for quota in prefix_quotas(view):
        if quota.fraction >= QUOTA_FRACTION:
            yield Finding(
                Level.ATTENTION,
                f"The prefix {quota.prefix} uses {quota.fraction:.0%} of its quota. Writes beyond 100% are rejected.",
                f"Delete keys under it, or raise its quota: {MANUAL}/quotas.md.",
                commands.client("quota", "list"),
            )


def _foreign_endpoints(view: ClusterView) -> Iterator[Finding]:
    for report in view.foreign:
        other = report.cluster_id
        yield Finding(
            Level.ATTENTION,
            f"{report.endpoint} belongs to another cluster: its id is {other:x}, not {view.cluster_id:x}.",
            "If it should belong to this one, it was started with an empty directory or another --initial-cluster. "
            f"Stop it, then see {MANUAL}/members.md, 'Replacing a lost member'.",
        )


def _unused_endpoints(view: ClusterView) -> Iterator[Finding]:
    """Endpoints that are unreachable although all members respond. Otherwise the member is reported as down."""
    if all(each.report is not None for each in view.members):
        for endpoint, error, _ in view.unreachable:
            yield Finding(
                Level.ATTENTION,
                f"{endpoint} is not responding: {error}. All members respond at other addresses.",
                "Correct --endpoints.",
            )


def _versions(view: ClusterView) -> Iterator[Finding]:
    versions = {each.name: version_of(each) for each in view.members if each.report and each.report.pages}
    newest = max(versions.values(), key=_version_key, default="")
    for name, version in versions.items():
        if version != newest:
            yield Finding(
                Level.ATTENTION,
                f"{name} runs {version}, but other members run {newest}.",
                "Finish the upgrade: install the new release there and restart it. See docs/operations/upgrading.md.",
                "",
                name,
            )


def _settings(view: ClusterView) -> Iterator[Finding]:
    for drift in drifts(view):
        values = "; ".join(f"{value} on {', '.join(names)}" for value, names in drift.members.items())
        yield Finding(
            Level.ATTENTION,
            f"The members disagree on --{drift.setting}: {values}. {drift.consequence}",
            "Give all members the same setting, and restart those that change, one at a time.",
            "",
            next(iter(drift.members.values()))[0],
        )


def _authentication_off(view: ClusterView, commands: Commands) -> Iterator[Finding]:
    if members := [each for each in view.members if is_open_despite_root_password(each)]:
        yield Finding(
            Level.ATTENTION,
            f"Authentication is off, although a root password is set on {_names(members)}. A start there enables it.",
            f"To require a login now, run `{commands.client('auth', 'enable')}`. To stay without one, remove the "
            "setting, and restart one member at a time.",
        )


def _version_key(version: str) -> tuple[list[int], str]:
    return [int(each) for each in re.findall(r"\d{1,9}", version)[:3]], version

"""The instructions for starting the new member with the settings of the others."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.config.loader import DEFAULT_QUOTA_BYTES
from raftkv.config.shared import FILE, NAMES, PRIORITY, SENSITIVE, redacted
from raftkv.config.urls import Url, is_ip
from raftkv.observability.health.commands import COMPOSE, LOCAL, SYSTEMD, Commands, legend
from raftkv.observability.health.drift import QUOTA
from raftkv.observability.health.readings import is_etcd, quota_bytes
from raftkv.system.launcher.ports import HOST

if TYPE_CHECKING:
    from raftkv.observability.health.view import ClusterView, MemberView

_CLIENT_PORT: Final = 2379
_COMPACTION: Final = ("auto-compaction-mode", "auto-compaction-retention")
_GROUPS: Final = (_COMPACTION, ("heartbeat-interval", "election-timeout"), ("enable-log-rotation", "log-outputs"))
"""Settings that depend on each other, so they must come from the same member."""


class NewMember(NamedTuple):
    name: str
    url: Url
    client_url: str
    """If empty, that of the lost member with the new host."""
    data_dir: str


def instructions(view: ClusterView, old: MemberView | None, new: NewMember, commands: Commands) -> str:
    """Paragraphs: where to start it, the commands, and what is left to the operator."""
    if _is_supervised(view, new, commands):
        steps = "\n".join(commands.rejoin(new.name))
        return "\n\n".join(filter(None, ("Delete its old data, and start it:", steps, legend(steps))))
    # The leader comes first, so that its value wins a tie.
    others = sorted((each for each in view.members if each is not old), key=lambda each: view.leader_id != each.id)
    reports = [each.report.settings for each in others if each.report and each.report.settings is not None]
    settings, differing = _merged(reports or [_quota_of(each) for each in others if each.report])
    settings.pop(PRIORITY, None)
    flags = _own_flags(view, old, new)
    for side, is_tls in (
        ("peer-", new.url.is_tls),
        ("", flags["advertise-client-urls"].startswith(("https", "unixs"))),
    ):
        if is_tls and not {f"{side}cert-file", f"{side}auto-tls"} & settings.keys():
            flags |= {f"{side}{name}": FILE for name in ("cert-file", "key-file", "trusted-ca-file")}
    flags |= settings
    words = (f"{shlex.quote(f'--{name}')}={shlex.quote(text)}" for name, text in flags.items())
    command = " \\\n  ".join(("etcd" if is_etcd(view) else "raftkv serve", *words))
    differing = [name for name in differing if name != PRIORITY]
    notes = "\n".join(_notes(flags, differing, commands, is_reported=bool(reports)))
    if any(PRIORITY in each for each in reports):
        notes = f"{notes}\nOther members have a --{PRIORITY}. Add one if the default of 0 does not suit.".lstrip()
    where = f"Start it on {new.url.host or 'its machine'}, with an empty data directory:"
    return "\n\n".join(filter(None, (where, command, notes)))


def _is_supervised(view: ClusterView, new: NewMember, commands: Commands) -> bool:
    """Whether Compose or `raftkv cluster` can start it. They have its settings, but only for known names and URLs."""
    if new.client_url or new.data_dir:
        return False
    if commands.kind == COMPOSE:
        return new.url.host == f"{new.name}.peer.internal"
    if commands.kind != LOCAL or not new.name[1:].isdecimal():
        return False
    # The peer ports of m1, m2 and so on are two apart.
    numbered = (each for each in view.members if each.info.name[1:].isdecimal())
    return any(
        f"http://{HOST}:{new.url.port + 2 * (int(each.name[1:]) - int(new.name[1:]))}" in each.info.peerURLs
        for each in numbered
    )


def _notes(flags: Mapping[str, str], differing: Sequence[str], commands: Commands, is_reported: bool) -> Iterator[str]:
    if not is_reported:
        yield (
            "The members do not report their settings, so only the quota is carried over. Add the others yourself, "
            "such as compaction, timeouts, limits, tokens and the audit log."
        )
    if differing:
        names = ", ".join(f"--{name}" for name in differing)
        yield f"The members disagree on {names}. The command uses the most common value, or the leader's."
    for placeholder, meaning in ((FILE, "a path on that machine"), (NAMES, "the same list as on the other members")):
        if any(part.rpartition("=")[2] == placeholder for text in flags.values() for part in text.split(",")):
            yield f"Replace each {placeholder} with {meaning}."
    if commands.kind == SYSTEMD:
        start = commands.control("start")
        yield f"With systemd, put these into the unit's environment file (--name is ETCD_NAME), and run `{start}`."


def _merged(reports: Sequence[Mapping[str, str]]) -> tuple[dict[str, str], list[str]]:
    """The most common value of each setting (the first in a tie), and the names of the settings that differ."""
    settings: dict[str, str] = {}
    differing: list[str] = []
    masked = [redacted(each) for each in reports]
    for name in dict.fromkeys(name for report in reports for name in report):
        group = next((each for each in _GROUPS if name in each), (name,))
        votes = Counter(tuple(each.get(part) for part in group) for each in masked)
        value = votes.most_common(1)[0][0][group.index(name)]
        if len({each.get(name) for each in masked}) > 1:
            differing.append(name)
        # A path is right for the new machine only if all members have the same.
        if name in SENSITIVE and len({each.get(name) for each in reports}) == 1:
            value = reports[0][name]
        if value is not None:
            settings[name] = value
    return settings, differing


def _quota_of(member: MemberView) -> dict[str, str]:
    """The one setting that etcd reports, and that a member's pages show without a login."""
    assert member.report is not None, "only members that responded"
    quota = quota_bytes(member.report) or (-1 if member.report.is_raftkv else DEFAULT_QUOTA_BYTES)
    return {} if quota == DEFAULT_QUOTA_BYTES else {QUOTA: str(quota)}


def _own_flags(view: ClusterView, old: MemberView | None, new: NewMember) -> dict[str, str]:
    client = new.client_url or _client_url(view, old, new.url.host)
    members = {str(new.url): new.name} | {
        url: each.name for each in view.members if each is not old for url in each.info.peerURLs if url != str(new.url)
    }
    return {
        "name": new.name,
        "data-dir": new.data_dir or f"/var/lib/{'etcd' if is_etcd(view) else 'raftkv'}",
        "initial-cluster-state": "existing",
        "initial-cluster": ",".join(f"{name}={url}" for url, name in members.items()),
        "initial-advertise-peer-urls": str(new.url),
        "listen-peer-urls": _listen(new.url),
        "advertise-client-urls": client,
        "listen-client-urls": _listen(Url.parse(client)),
    }


def _client_url(view: ClusterView, old: MemberView | None, host: str) -> str:
    """With the scheme and port of the lost member, or else of another one."""
    for each in [old] if old is not None and old.info.clientURLs else view.members:
        for text in each.info.clientURLs:
            try:
                like = Url.parse(text)
            except ValueError:
                continue
            return str(Url(like.scheme, host, like.port, like.path))
    return str(Url("http", host, _CLIENT_PORT))


def _listen(url: Url) -> str:
    """A listen URL needs an IP address, not a host name."""
    return str(url if url.is_unix or is_ip(url.host) else Url(url.scheme, "0.0.0.0", url.port))

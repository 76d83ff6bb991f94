"""Every command that `status` and `member replace` suggest exists where the members run, and reaches the cluster."""

from __future__ import annotations

import os
import re
import shlex
from pathlib import Path

import pytest

from raftkv.cli.framework.connection import with_environment
from raftkv.cli.framework.session import Session
from raftkv.cli.status.caller import caller_of
from raftkv.cli.status.report import as_text
from raftkv.observability.health.commands import Caller, Commands, Supervisor
from raftkv.observability.health.findings import findings
from raftkv.observability.health.metrics import Metrics
from raftkv.observability.health.view import Alarm, ClusterView, Outage
from raftkv.tools.remedies import remedy
from tests.support.cli import command_of, parse
from tests.support.health_views import NOW_S, down, healthy, view

DEPLOY = Path(__file__).parents[3] / "deploy"
FLAGS = ("--endpoints=https://a:1", "--cacert=my ca.pem", "--user=root")
BUCKET = "etcd_disk_wal_fsync_duration_seconds_bucket"
OTHER_PROGRAMS = {
    None: {"df"},
    "systemd:raftkv": {"df", "systemctl"},
    "compose:blue": {"docker"},
    "cluster": {"df", "rm"},
}
"""Supervisor -> what may be suggested besides raftkv."""


def unhealthy_views(supervisor: str | None, scheme: str) -> list[ClusterView]:
    """A cluster for each finding that suggests a command."""
    third = (
        down(3),
        down(3)._replace(error="timed out", outage=Outage.OTHER),
        healthy(3, isLearner=True),
        healthy(3, leader=0),
        healthy(3, raftAppliedIndex=1),
        healthy(3, dbSizeInUse=900),
        healthy(3, metrics="raftkv_disk_full 1\n"),
        healthy(3, metrics=f'{BUCKET}{{le="1"}} 2000\n'),
        healthy(3, page={"peers": [{"mean_rtt_s": 0.2}]}),
    )
    alarms = (Alarm(3, "NOSPACE"), Alarm(3, "CORRUPT"), Alarm(9, "CORRUPT"), Alarm(0, "CORRUPT"), Alarm(3, "NEW"))
    views = [
        *(view(healthy(1), healthy(2), each, alarms=raised) for each in third for raised in ((), alarms)),
        view(healthy(1, leader=0), down(2), down(3), leader=0),
        view(healthy(1, leader=0), healthy(2, leader=0), leader=0),
        view(healthy(1, dbSizeInUse=999), healthy(2, dbSizeQuota=9000), alarms=(Alarm(1, "NOSPACE"),)),
    ]
    of_etcd = healthy(1, dbSize=999)
    of_etcd = of_etcd._replace(report=of_etcd.report._replace(pages=of_etcd.pages._replace(metrics=Metrics(""))))
    views.append(view(of_etcd, down(3), healthy(2), alarms=alarms))
    for each in (each for state in views for each in state.members):
        each.info.peerURLs[:] = [f"{scheme}://{each.name}:2380"]
        if each.pages is not None:
            each.pages.member["supervisor"] = supervisor
    return views


def check_raftkv(*argv: str) -> None:
    command, args = command_of(*argv)[0], parse(*argv)
    names = command.usage.split()
    assert len(names) - command.usage.count("[") <= len(args.positional)
    assert len(args.positional) <= len(names) or "..." in command.usage
    if not command.is_admin:
        assert (args["endpoints"], args["cacert"], args["user"]) == (("https://a:1",), "my ca.pem", "root")
    elif any(word.startswith("https://") for word in argv):
        assert all((args["cacert"], args["cert"], args["key"]))


def check(line: str, supervisor: str | None) -> None:
    if re.fullmatch(r"COMPOSE_PROJECT_NAME=blue deploy/cluster.sh (heal|faults|start( n\d)*)", line):
        assert supervisor == "compose:blue"
        return
    program, *words = shlex.split(line.removeprefix("RAFTKV_CLUSTER_STATE=existing "))
    if program == "raftkv":
        assert words[0] != "cluster" or supervisor == "cluster"
        check_raftkv(*words)
        return
    assert program in OTHER_PROGRAMS[supervisor], line
    if program == "docker":
        assert words[:3] == ["compose", "-p", "blue"]
        if "raftkv" in words:
            check_raftkv(*words[words.index("raftkv") + 1 :])
        elif "rebuild" in words:  # the image's entry point is raftkv
            check_raftkv(*words[words.index("rebuild") :])
        deployed = (DEPLOY / "compose.tls.yaml").read_text() + (DEPLOY / "compose.yaml").read_text()
        for name in re.findall(r"/etc/[\w./]+|/var/lib/\w+|RAFTKV_\w+", line):
            assert name in deployed


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("supervisor", OTHER_PROGRAMS)
def test_every_suggested_command_is_valid(supervisor: str | None, scheme: str) -> None:
    caller = Caller(flags=FLAGS, service="n1")
    lines = set()
    for state in unhealthy_views(supervisor, scheme):
        found = findings(state, NOW_S, caller)
        suggested = {line for each in found for line in (each.command, *re.findall("`(.*?)`", each.remedy)) if line}
        assert all(line in as_text(state, found) for line in suggested), "no command is wrapped"
        assert not any(re.search("raftkv |etcdctl|systemctl", re.sub("`.*?`", "", each.remedy)) for each in found)
        lines |= suggested
    if supervisor in ("compose:blue", "cluster"):
        lines |= set(Commands(Supervisor.parse(supervisor), caller).rejoin("n3"))
    for line in lines:
        check(line, supervisor)
    for part in ("replace", "promote", "compact", " du ", "defrag", "disarm", "rebuild", "disk", "df -h"):
        assert any(part in line for line in lines), part
    assert any("network" in line for line in lines) == (supervisor not in ("compose:blue", "cluster"))
    assert any(" start " in line for line in lines) == (supervisor is not None)


@pytest.mark.parametrize(
    ("supervisor", "heal"),
    [("compose:raftkv5", "`deploy/cluster.sh heal`"), ("cluster", "`raftkv cluster heal --dir=DIR`"), (None, "")],
)
def test_advice_about_links_names_heal_where_faults_can_be_injected(supervisor: str | None, heal: str) -> None:
    page = {"supervisor": supervisor}
    majority = [healthy(number, page=page, cannot_reach=[3]) for number in (1, 2)]
    isolated = healthy(3, page=page, cannot_reach=[1, 2], leader=0)
    for state in (
        view(*majority, isolated),
        view(healthy(1, page=page | {"peers": [{"mean_rtt_s": 0.2}]})),
    ):
        advice = findings(state, NOW_S, Caller())[0].remedy
        assert heal in advice if heal else " heal" not in advice


def test_advice_from_a_compose_container_runs_on_the_host(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTKV_SUPERVISOR", "compose:blue")
    monkeypatch.setenv("ETCD_NAME", "node1")
    assert "`docker compose -p blue exec node1 raftkv status`" in remedy("context deadline exceeded")
    assert "`COMPOSE_PROJECT_NAME=blue deploy/cluster.sh start`" in remedy("connection refused")


@pytest.mark.parametrize("text", ["systemd:a; reboot", "systemd:--all", "compose:", "runit:x", "cluster\n", 7, None])
def test_a_malformed_supervisor_is_unknown(text: object) -> None:
    assert Supervisor.parse(text) == Supervisor()


@pytest.mark.parametrize(
    ("argv", "environ", "flags"),
    [
        ("", {}, ""),
        ("--endpoints a:1,b:1", {}, "--endpoints=a:1,b:1"),
        ("--endpoints a:1", {"ETCDCTL_ENDPOINTS": "a:1"}, ""),
        ("--endpoints 127.0.0.1:2379", {"ETCDCTL_ENDPOINTS": "a:1"}, "--endpoints=127.0.0.1:2379"),
        ("--cacert c --cert p --key k", {"ETCDCTL_KEY": "k"}, "--cacert=c --cert=p"),
        ("--insecure-transport=false", {}, "--insecure-transport=false"),
        ("--user root:secret", {}, "--user=root"),
        ("--user root --password secret", {}, "--user=root"),
        ("", {"ETCDCTL_USER": "root:secret"}, ""),
        ("--auth-jwt-token secret", {}, "--auth-jwt-token=TOKEN"),
    ],
)
def test_connection_flags_are_repeated_without_secrets(argv, environ, flags, monkeypatch) -> None:
    monkeypatch.setattr(os, "environ", environ)
    given = with_environment(parse("status", *argv.split()), environ)
    assert caller_of(Session(given, frozenset())).flags == tuple(flags.split())

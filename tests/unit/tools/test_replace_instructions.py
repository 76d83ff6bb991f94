"""The settings that members report, and that `raftkv member replace` carries over to the new member."""

from __future__ import annotations

import shlex

import pytest

from raftkv.config.loader import load
from raftkv.config.shared import PLAIN, SENSITIVE, redacted
from raftkv.config.tables import SECTIONS, SETTINGS
from raftkv.config.urls import Url
from raftkv.observability.health.commands import Caller, Commands, Supervisor
from raftkv.tools.replace.start_command import NewMember, instructions
from tests.support.health_views import down, healthy, view


def printed(*members, url="http://10.0.0.9:2380", supervisor=None) -> tuple[str, str]:
    """The commands, and the notes after them."""
    lost = down(9)
    commands = Commands(Supervisor.parse(supervisor), Caller())
    text = instructions(view(*members, lost), lost, NewMember("n9", Url.parse(url), "", ""), commands)
    _, command, notes, *_ = *text.split("\n\n"), ""
    return command.replace("\\\n", ""), notes


def test_every_setting_is_shared_or_deliberately_not() -> None:
    own = {"config-file", "name", "data-dir", "wal-dir", "convert-etcd-data", "initial-root-password-file"}
    own.add("distributed-tracing-instance-id")
    for name, setting in SETTINGS.items():
        is_own = name in own or name.startswith("initial-cluster") or bool(setting.no_effect)
        is_own = is_own or setting in (*SECTIONS["Addresses"], *SECTIONS["Discovery"], *SECTIONS["Unsafe"])
        assert is_own != (name in PLAIN or name in SENSITIVE), name


def test_the_new_member_gets_the_same_configuration() -> None:
    flags = [
        "--quota-backend-bytes=8GiB",
        "--auto-compaction-mode=revision",
        "--auto-compaction-retention=500",
        "--heartbeat-interval=200",
        "--election-timeout=2s",
        "--grpc-keepalive-interval=90s",
        "--pre-vote=false",
        "--audit-log=/var/log/my audit.log",
        '--audit-log-rotation-config-json={"maxsize": 5}',
        "--auth-token=jwt,sign-method=HS256,priv-key=/etc/key,ttl=60m",
        "--cors=https://a.example",
    ]
    old = load(flags, {"ETCD_MAX_TXN_OPS": "500"})
    command, notes = printed(*(healthy(each, settings=old.shared) for each in (1, 2)))
    new = load(shlex.split(command)[2:], {})
    assert (new.shared, len(new.shared), notes) == (old.shared, len(flags) + 1, "")
    assert (new.quota_backend_bytes, new.auto_compaction, new.audit) == (8 << 30, old.auto_compaction, old.audit)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("--auto-compaction-retention=1", "--auto-compaction-retention=60m"),
        ("--quota-backend-bytes=2GiB", "--quota-backend-bytes=0"),
        ("--quota-backend-bytes=-1", "--quota-backend-bytes=-5"),
        ("--auto-compaction-mode=revision", "--election-timeout=1s"),
    ],
)
def test_equivalent_values_are_reported_alike(one: str, other: str) -> None:
    assert load([one], {}).shared == load([other], {}).shared


def test_leader_priority_is_not_copied() -> None:
    command, notes = printed(healthy(1, settings={"leader-priority": "5"}), healthy(2, settings={}))
    assert "priority" not in command
    assert notes.strip() == "Other members have a --leader-priority. Add one if the default of 0 does not suit."


def test_members_that_disagree() -> None:
    hourly = {"auto-compaction-retention": "1h", "audit-log": "/log/n1"}
    by_revision = {"auto-compaction-mode": "revision", "auto-compaction-retention": "9", "audit-log": "/log/n2"}
    command, notes = printed(healthy(2, settings=by_revision), healthy(1, settings=hourly))  # n1 leads
    assert command.split()[-2:] == ["--auto-compaction-retention=1h", "--audit-log=FILE"]
    assert "revision" not in command
    assert "The members disagree on --auto-compaction-retention, --auto-compaction-mode." in notes
    assert "Replace each FILE" in notes
    command, _ = printed(healthy(1, settings={}), *(healthy(each, settings={"max-txn-ops": "9"}) for each in (2, 3)))
    assert command.endswith("--max-txn-ops=9")


def test_members_that_report_only_their_quota() -> None:
    command, notes = printed(healthy(1), healthy(2))
    assert command.endswith("--quota-backend-bytes=1000")
    assert notes.startswith("The members do not report their settings")


def test_tls_placeholders_are_added_only_if_needed() -> None:
    assert "--peer-cert-file=FILE" in printed(healthy(1), url="https://n9:2380")[0]
    assert "FILE" not in printed(healthy(1, settings={"peer-auto-tls": "true"}), url="https://n9:2380")[0]


def test_compose_starts_only_the_members_that_it_has() -> None:
    command, notes = printed(healthy(1), url="http://n9.peer.internal:2389", supervisor="compose:blue")
    assert command.endswith("RAFTKV_CLUSTER_STATE=existing docker compose -p blue -f FILE up --detach --no-deps n9")
    assert notes.startswith("-f FILE stands for")
    assert printed(healthy(1), supervisor="compose:blue")[0].startswith("raftkv serve")


def test_paths_and_names_are_redacted() -> None:
    settings = dict.fromkeys(SENSITIVE, "/private") | {"auth-token": "jwt,priv-key=/private,sign-method=HS256"}
    assert "private" not in str(redacted(settings))
    assert redacted(settings)["auth-token"] == "jwt,priv-key=FILE,sign-method=HS256"

"""`raftkv member replace`: from a lost machine to a complete cluster, with interruptions and mistakes."""

from __future__ import annotations

import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.config.urls import Url
from raftkv.observability.health.commands import Caller, Commands, Supervisor
from raftkv.observability.health.view import MemberView
from raftkv.pb import rpc_pb2
from raftkv.tools.replace import replacement
from raftkv.tools.replace.plan import Plan
from tests.support.cli import run_cli
from tests.support.cluster import Cluster
from tests.support.elections import STABLE_LEADER
from tests.support.processes import RAFTKV, Server, clean_environment, free_port


@pytest.mark.parametrize(
    ("argv", "code", "message"),
    [
        ("replace", 128, "replace needs the lost member, and the peer URL of the new one"),
        ("replace default 10.0.0.1:2380", 128, "URL '10.0.0.1:2380' must start with http://"),
        ("replace default http://127.0.0.1:1 --client-url=x:1", 128, "URL 'x:1' must start with http://"),
        ("replace default http://127.0.0.1:1 --yes", 1, "default is the only voting member"),
        ("replace n9 http://127.0.0.1:1", 1, "there is no member 'n9'"),
    ],
)
def test_invalid_replacement_is_rejected(member: Server, argv: str, code: int, message: str) -> None:
    done = run_cli(("member", *argv.split()), environ={"ETCDCTL_ENDPOINTS": member.endpoint})
    assert (done.returncode, done.stdout) == (code, b"")
    assert done.stderr.decode().startswith(f"raftkv: {message}")


def test_the_leader_may_promote_the_learner_first(member: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    """With --learner-auto-promote, between the command's MemberList and its MemberPromote."""
    monkeypatch.setattr(replacement, "POLL_S", 0)
    with Client(member.endpoint) as client:
        (voter,) = client.members.list()
        lists = [[voter._replace(is_learner=True)], [voter]]
        monkeypatch.setattr(client.members, "list", lambda: lists.pop(0))
        replacement.promote_when_ready(client, voter.id, "m", 60, Commands(Supervisor(), Caller()), print)
    assert not lists


def test_the_lost_member_may_take_both_steps_first(member: Server) -> None:
    """After the command has made its plan."""
    url = Url.parse(f"http://127.0.0.1:{free_port()}")
    removed = MemberView(rpc_pb2.Member(ID=1, name="m"), None, "", is_connected=False)
    with Client(member.endpoint) as client:
        added = client.members.add(str(url), learner=True)
        try:
            assert replacement.swap_members(client, Plan(None, removed, None, "m", url), print) == added.id
        finally:
            client.members.remove(added.id)


@pytest.mark.slow
def test_a_lost_member_is_replaced(tmp_path: Path) -> None:
    settings = ("--quota-backend-bytes=1GiB", "--auto-compaction-retention=1", "--max-txn-ops=500", "--audit-log=-")
    cluster = Cluster(RAFTKV, tmp_path, flags=(*settings, STABLE_LEADER))
    started: subprocess.Popen[bytes] | None = None
    url = f"http://127.0.0.1:{free_port()}"
    more = (f"--client-url=http://127.0.0.1:{free_port()}", f"--data-dir={tmp_path / 'new'}")

    def replace(*argv: str) -> tuple[int, str]:
        done = run_cli(("member", "replace", *argv, *more, f"--endpoints={cluster.members[0].endpoint}"))
        return done.returncode, (done.stdout + done.stderr).decode()

    try:
        cluster.start().let_lead(cluster.members[0])
        assert "m2 is still running" in replace("m2", url)[1]
        cluster.kill9(cluster.members[2])
        cluster.leader()
        assert "so the cluster would stop" in replace("m1", url, "--yes")[1]
        assert "and m2 at " in replace("m9", cluster.members[2].peer_url)[1]  # a typo, not a resumed replacement
        assert "already belongs to m1" in replace("m2", cluster.members[1].peer_url)[1]
        code, text = replace("m2", url, "--dry-run")
        assert (code, text.endswith("Nothing was changed.\n")) == (0, True)
        assert len(cluster.members[0].client.members().members) == 3

        code, text = replace("m2", url, "--wait=0s")  # as if it was interrupted
        assert (code, "the same command to resume" in text) == (1, True)
        command = text[text.index("raftkv serve") : text.index("\n\nWaiting")]
        words = [
            "sh",
            "-c",
            f"exec {shlex.quote(sys.executable)} -m {command}",
        ]  # word for word, as a user would paste it
        with (tmp_path / "new.log").open("wb") as log:
            started = subprocess.Popen(words, stdout=log, stderr=log, cwd=tmp_path, env=clean_environment())
        code, text = replace("m2", url, "--wait=2m")
        assert (code, text.endswith("m2 has caught up and is now a voting member.\n")) == (0, True), text
        members = cluster.members[0].client.members().members
        assert sorted((each.name, each.isLearner) for each in members) == [("m0", False), ("m1", False), ("m2", False)]
        assert "--quota-backend-bytes=1073741824" in command
        status = run_cli(("status", f"--endpoints={cluster.members[0].endpoint}")).stdout
        assert b"3 of 3 members are up" in status
        assert b"The members disagree" not in status
        assert "There is nothing left to do" in replace("m2", url)[1]
    finally:
        if started is not None:
            started.kill()
            started.wait()
        cluster.end()


@pytest.mark.slow
@pytest.mark.parametrize("limit", [1, 2])
def test_nothing_is_removed_unless_another_learner_may_join(tmp_path: Path, limit: int) -> None:
    flags = (f"--max-learners={limit}", "--strict-reconfig-check=false", STABLE_LEADER)
    cluster = Cluster(RAFTKV, tmp_path, flags=flags)
    url = f"http://127.0.0.1:{free_port()}"

    def replace(*flags: str) -> str:
        done = run_cli(("member", "replace", "m2", url, "--wait=0s", *flags, f"--endpoints={endpoint}"))
        assert done.returncode == 1
        return (done.stdout + done.stderr).decode()

    try:
        cluster.start().let_lead(cluster.members[0])
        cluster.kill9(cluster.members[2])
        endpoint = cluster.leader().endpoint
        with Client(endpoint) as client:
            client.members.add(f"http://127.0.0.1:{free_port()}", learner=True)
            if limit == 1:
                assert "--max-learners allows no more" in replace("--dry-run")
                way_out = replace().split("`")[1]
                assert len(client.members.list()) == 4
                assert run_cli(shlex.split(way_out)[1:]).returncode == 0
        assert "was added as a learner" in replace("--yes")
    finally:
        cluster.end()

"""`raftkv member replace`: from a lost machine to a complete cluster, with interruptions and mistakes."""

from __future__ import annotations

import shlex
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftkv.cli.commands import member_replace
from raftkv.client import Client
from raftkv.pb import rpc_pb2
from tests.support.cluster import Cluster
from tests.support.forked_cli import ForkedCli
from tests.support.processes import RAFTKV, Server, clean_environment, free_port


@pytest.mark.parametrize(
    ("argv", "code", "message"),
    [
        ("replace", 128, "replace needs the lost member, and the peer URL of the new one"),
        ("replace default 10.0.0.1:2380", 128, "URL '10.0.0.1:2380' must start with http://"),
        ("replace default http://127.0.0.1:1 --client-url=x:1", 128, "URL 'x:1' must start with http://"),
        ("replace default http://127.0.0.1:1 --yes", 1, "default is the only member that votes"),
        ("replace n9 http://127.0.0.1:1", 1, "there is no member 'n9'"),
    ],
)
def test_what_is_rejected(cli: ForkedCli, member: Server, argv: str, code: int, message: str) -> None:
    done = cli.run(("member", *argv.split()), environ={"ETCDCTL_ENDPOINTS": member.endpoint})
    assert (done.returncode, done.stdout) == (code, b"")
    assert done.stderr.decode().startswith(f"raftkv: {message}")


def test_the_leader_may_promote_the_learner_first(member: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    """With --learner-auto-promote, between the command's look at the members and its own request."""
    real_call, methods = member_replace.call, []

    def call(client, method, request):
        methods.append(method)
        response = real_call(client, method, request)
        if len(methods) == 1:
            response.members[0].isLearner = True
        return response

    monkeypatch.setattr(member_replace, "call", call)
    monkeypatch.setattr(member_replace, "PAUSE_S", 0)
    with Client(member.endpoint) as client:
        (voter,) = real_call(client, member_replace.MEMBER_LIST, rpc_pb2.MemberListRequest()).members
        member_replace._wait_until_it_votes(SimpleNamespace(flag={"wait": 60}.get), client, voter.ID, "m", print, "")
    assert methods == [member_replace.MEMBER_LIST, member_replace.MEMBER_PROMOTE, member_replace.MEMBER_LIST]


@pytest.mark.slow
def test_a_lost_member_is_replaced(cli: ForkedCli, tmp_path: Path) -> None:
    settings = ("--quota-backend-bytes=1GiB", "--auto-compaction-retention=1", "--max-txn-ops=500", "--audit-log=-")
    cluster = Cluster(RAFTKV, tmp_path, flags=settings)
    started: subprocess.Popen[bytes] | None = None
    url = f"http://127.0.0.1:{free_port()}"
    more = (f"--client-url=http://127.0.0.1:{free_port()}", f"--data-dir={tmp_path / 'new'}")

    def replace(*argv: str) -> tuple[int, str]:
        done = cli.run(("member", "replace", *argv, *more, f"--endpoints={cluster.members[0].endpoint}"))
        return done.returncode, (done.stdout + done.stderr).decode()

    try:
        cluster.start()
        assert "m2 is not lost: it is up" in replace("m2", url)[1]
        cluster.kill9(cluster.members[2])
        cluster.leader()
        assert "so the cluster would stop" in replace("m1", url, "--yes")[1]
        assert "and m2 at " in replace("m9", cluster.members[2].peer_url)[1]  # a mistake, not the end of a replacement
        assert "already belongs to m1" in replace("m2", cluster.members[1].peer_url)[1]
        code, text = replace("m2", url, "--dry-run")
        assert (code, text.endswith("Nothing was changed.\n")) == (0, True)
        assert len(cluster.members[0].client.members().members) == 3

        code, text = replace("m2", url, "--wait=0s")  # as if it was interrupted
        assert (code, "The same command goes on" in text) == (1, True)
        command = text[text.index("raftkv serve") : text.index("\n\nWaiting")]
        words = [
            "sh",
            "-c",
            f"exec {shlex.quote(sys.executable)} -m {command}",
        ]  # word for word, as a user would paste it
        with (tmp_path / "new.log").open("wb") as log:
            started = subprocess.Popen(words, stdout=log, stderr=log, cwd=tmp_path, env=clean_environment())
        code, text = replace("m2", url, "--wait=2m")
        assert (code, text.endswith("m2 has caught up, and votes.\n")) == (0, True), text
        members = cluster.members[0].client.members().members
        assert sorted((each.name, each.isLearner) for each in members) == [("m0", False), ("m1", False), ("m2", False)]
        assert "--quota-backend-bytes=1073741824" in command
        status = cli.run(("status", f"--endpoints={cluster.members[0].endpoint}")).stdout
        assert b"3 of 3 members are up" in status
        assert b"The members differ" not in status
        assert "There is nothing left to do" in replace("m2", url)[1]
    finally:
        if started is not None:
            started.kill()
            started.wait()
        cluster.end()

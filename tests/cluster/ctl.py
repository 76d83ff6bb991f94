"""Runs etcdctl against one cluster and records a normalised transcript, for comparison with another cluster.

Members are identified by the rank of their ids, which is the order of every member list. The id, name, endpoint and
peer URL of the first become <id1>, <name1>, <endpoint1> and <peer1>, and so on.
"""

from __future__ import annotations

import re
import shlex
import subprocess
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from tests.support.cluster import Cluster, Member
from tests.support.ctl_steps import tool_environment
from tests.support.etcd_tools import Tool
from tests.support.normalise import Normaliser
from tests.support.waiting import wait_until

_TIMEOUT_S: Final = 60.0
_SIZE: Final = r"[\d.]+ [kMG]?B"
_ENDPOINT: Final = r"(?:http://)?<endpoint\d>"

_REWRITES: Final = (
    # Ids are padded with spaces to sixteen digits.
    (re.compile(r"^Member +(<id\d> .* cluster) +(<cluster>)$", re.MULTILINE), r"Member \1 \2"),
    # endpoint status: hide the version, size, term and indexes; keep the leader and learner columns.
    (
        re.compile(rf"^({_ENDPOINT}, <id\d>), \d+\.\d+\.\d+, {_SIZE}, (\w+, \w+), \d+, \d+, \d+,", re.MULTILINE),
        r"\1, <version>, <size>, \2, <n>, <n>, <n>,",
    ),
    (
        re.compile(
            rf"^\| ({_ENDPOINT} \| <id\d>) \| \d+\.\d+\.\d+ \| {_SIZE} \| (\w+ \| \w+) \| \d+ \| \d+ \| \d+ \|",
            re.MULTILINE,
        ),
        r"| \1 | <version> | <size> | \2 | <n> | <n> | <n> |",
    ),
)
_ADDED: Final = re.compile(r"^Member +([0-9a-f]+) added to cluster", re.MULTILINE)
_INITIAL_CLUSTER: Final = re.compile(r'ETCD_INITIAL_CLUSTER="([^"]*)"')


class CtlSession:
    """A cluster, an etcdctl, and the transcript of its commands and their output."""

    def __init__(self, cluster: Cluster, tool: Tool, directory: Path) -> None:
        self.cluster = cluster
        self.transcript: list[str] = []
        self._tool = tool
        self._directory = directory
        self.ranked = sorted(cluster.members, key=lambda member: member.id)
        """The members by ascending id. Placeholders are numbered by position in this list."""
        cluster_id = cluster.members[0].client.status().header.cluster_id
        self._words = {str(cluster_id): "<cluster>", f"{cluster_id:x}": "<cluster>"}
        self._names: dict[str, str] = {}
        for rank, member in enumerate(self.ranked, 1):
            self._learn(rank, member)
            self._learn_id(rank, member.id)

    def announce(self, member: Member) -> None:
        """Give a member that is about to be added the next rank. Its id is parsed from `member add`."""
        self.ranked.append(member)
        self._learn(len(self.ranked), member)

    def ctl(self, command: str, members: Iterable[Member] | None = None, ordered: bool = True) -> None:
        """Run etcdctl against `members` (by default only the first, so the responder is known) and record the output.

        {id1}, {peer2} and so on are substituted in the command. ordered=False sorts the lines, for commands that query
        members concurrently or that list a new id.
        """
        done = self._run(command, members)
        self._record(command, done, ordered)

    def ctl_until(self, command: str, unwanted: str, ordered: bool = True) -> None:
        """Like `ctl`, but retries while stderr contains `unwanted`. Only the last run is recorded."""
        outcomes: list[subprocess.CompletedProcess[str]] = []

        def wanted() -> bool:
            outcomes.append(self._run(command, None))
            return unwanted not in outcomes[-1].stderr

        wait_until(f"{command} is no longer rejected with {unwanted!r}", wanted)
        self._record(command, outcomes[-1], ordered)

    def _learn(self, rank: int, member: Member) -> None:
        for what, value in (("name", member.name), ("endpoint", member.endpoint), ("peer", member.peer_url)):
            self._words[value] = f"<{what}{rank}>"
            self._names[f"{what}{rank}"] = value

    def _learn_id(self, rank: int, member_id: int) -> None:
        self._words[str(member_id)] = self._words[f"{member_id:x}"] = f"<id{rank}>"
        self._names[f"id{rank}"] = f"{member_id:x}"

    def _run(self, command: str, members: Iterable[Member] | None) -> subprocess.CompletedProcess[str]:
        queried = self.ranked[:1] if members is None else members
        endpoints = ",".join(member.endpoint for member in queried)
        return subprocess.run(
            [str(self._tool.path), f"--endpoints={endpoints}", *shlex.split(command.format(**self._names))],
            capture_output=True,
            text=True,
            cwd=self._directory,
            env=tool_environment(),
            timeout=_TIMEOUT_S,
            check=False,
        )

    def _record(self, command: str, done: subprocess.CompletedProcess[str], ordered: bool) -> None:
        added = _ADDED.search(done.stdout)
        if added is not None:
            self._learn_id(len(self.ranked), int(added[1], 16))
        out, err = (self._comparable(text).splitlines() for text in (done.stdout, done.stderr))
        self.transcript.append(f"$ etcdctl {command}")
        self.transcript += [f"  {line}" for line in (out if ordered else sorted(out))]
        self.transcript += [f"  ! {line}" for line in sorted(err)]
        self.transcript.append(f"  = {done.returncode}")

    def _comparable(self, text: str) -> str:
        text = Normaliser(self._words).text(text)
        # It is ordered by id, and one id is new.
        text = _INITIAL_CLUSTER.sub(lambda match: ",".join(sorted(match[1].split(","))), text)
        for pattern, replacement in _REWRITES:
            text = pattern.sub(replacement, text)
        return text


Scenario = Callable[[CtlSession], None]

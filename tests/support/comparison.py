"""Runs one scenario on the server under test and on the real etcd, and compares the two transcripts.

Both servers start at the same revision, so revisions can be compared as they are.
"""

import difflib
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import pytest

from raftkv.pb import rpc_pb2
from tests.support.ctl_steps import Scenario, ScenarioRunner
from tests.support.etcd_tools import Tool, flags_for
from tests.support.grpc_calls import Calls, connect
from tests.support.patience import PATIENCE_S
from tests.support.processes import Program, Server

Compare = Callable[[str, Scenario], None]
"""Runs a scenario with one release of etcdctl on both servers, and fails the test with a diff."""

_ALL: Final = b"\0"
_FILLER: Final = b"same-revision-filler"


@dataclass(frozen=True, slots=True)
class Target:
    """A running server and the calls on a channel to it."""

    server: Server
    calls: Calls

    def put(self, key: bytes) -> int:
        """The revision of the put."""
        response = self.calls.KV.Put(rpc_pb2.PutRequest(key=key), timeout=PATIENCE_S)
        return int(response.header.revision)


@dataclass(frozen=True, slots=True)
class Pair:
    """The server under test and the one it is compared with."""

    subject: Target
    etcd: Target

    def both(self) -> tuple[Target, Target]:
        return self.subject, self.etcd


@contextmanager
def running_pair(
    subject: Program, etcd: Program, directories: pytest.TempPathFactory, flags: tuple[str, ...] = ()
) -> Iterator[Pair]:
    with ExitStack() as stack:
        servers = []
        for name, program in (("subject", subject), ("etcd", etcd)):
            server = Server(program, directories.mktemp(name), flags_for(program, flags))
            stack.callback(server.stop)
            server.spawn()
            servers.append(server)
        targets = []
        for server in servers:
            server.wait_serving()
            channel = stack.enter_context(connect(server.endpoint))
            targets.append(Target(server, Calls(channel)))
        yield Pair(*targets)


def cases(scenarios: Iterable[Scenario]) -> list[Any]:
    """Parameters `tool_version, scenario` for a test: every scenario with every release that supports it."""
    table = list(scenarios)
    names = [scenario.name for scenario in table]
    assert len(set(names)) == len(names), "two scenarios have one name"
    return [
        pytest.param(version, scenario, id=f"{scenario.name}-{version}")
        for scenario in table
        for version in scenario.tools
    ]


def align_revisions(pair: Pair) -> None:
    """Remove all keys, leases and alarms, and compact both servers at the same current revision.

    This keeps a difference in one scenario from affecting the next.
    """
    for target in pair.both():
        _empty(target.calls)
    revisions = {target: target.put(_FILLER) for target in pair.both()}
    highest = max(revisions.values())
    for target, revision in revisions.items():
        for _ in range(highest - revision):
            target.put(_FILLER)
    for target in pair.both():
        kv = target.calls.KV
        kv.DeleteRange(rpc_pb2.DeleteRangeRequest(key=_FILLER), timeout=PATIENCE_S)
        kv.Compact(rpc_pb2.CompactionRequest(revision=highest + 1, physical=True), timeout=PATIENCE_S)


def compare(pair: Pair, tool: Tool, scenario: Scenario, directory: Path) -> None:
    """Run the scenario on both and fail the test with a diff if the transcripts differ."""
    runners = []
    for name, target in (("subject", pair.subject), ("etcd", pair.etcd)):
        scratch = directory / name
        scratch.mkdir(parents=True)
        runners.append(ScenarioRunner(target.server.endpoint, target.server.peer_url, target.calls, tool, scratch))
    subject, etcd = runners
    with ThreadPoolExecutor(max_workers=2) as pool:
        for running in [pool.submit(runner.run, scenario) for runner in runners]:
            running.result()
    assert not etcd.timed_out, f"the scenario does not fit the real etcd: {etcd.timed_out}"
    assert subject.transcript == etcd.transcript, difference(etcd.transcript, subject.transcript)


def difference(expected: list[str], actual: list[str]) -> str:
    """Unified diff of two transcripts, for the message of a failed test."""
    lines = difflib.unified_diff(expected, actual, "etcd", "subject", n=6, lineterm="")
    return "the outputs differ\n" + "\n".join(lines)


def _empty(calls: Calls) -> None:
    # Alarms first: they would cause the other requests to be rejected.
    for alarm in calls.Maintenance.Alarm(rpc_pb2.AlarmRequest(), timeout=PATIENCE_S).alarms:
        calls.Maintenance.Alarm(
            rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.DEACTIVATE, memberID=alarm.memberID, alarm=alarm.alarm),
            timeout=PATIENCE_S,
        )
    calls.KV.DeleteRange(rpc_pb2.DeleteRangeRequest(key=_ALL, range_end=_ALL), timeout=PATIENCE_S)
    for lease in calls.Lease.LeaseLeases(rpc_pb2.LeaseLeasesRequest(), timeout=PATIENCE_S).leases:
        calls.Lease.LeaseRevoke(rpc_pb2.LeaseRevokeRequest(ID=lease.ID), timeout=PATIENCE_S)

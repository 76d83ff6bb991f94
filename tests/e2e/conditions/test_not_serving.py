"""In every state in which a member runs but does not serve, clients and operators are no worse off than after an exit.

Three real members, etcd's Go client and etcdctl, grpcio, and the shipped alert rules.
"""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

import pytest

from bench.etcd import VERSION
from raftkv.client import Client, EtcdError
from raftkv.client._starting import not_waiting_for_start
from raftkv.pb import health_pb2, rpc_pb2
from raftkv.server.conditions import ALLOWED, Condition
from raftkv.system.launcher.ports import HOST, free_port
from raftkv.tools.devcluster import processes
from raftkv.tools.devcluster.directory import LocalCluster, LocalMember
from tests.e2e.deploy.prometheus_support import RULES, tool
from tests.e2e.other_clients import go_program
from tests.support import etcd_tools
from tests.support.cli import run_cli
from tests.support.cluster import Cluster
from tests.support.elections import STABLE_LEADER
from tests.support.grpc_calls import Calls, connect
from tests.support.processes import RAFTKV, START_S, Program
from tests.support.waiting import wait_until

pytestmark = pytest.mark.sources


class State(NamedTuple):
    conditions: set[Condition]
    """Those that it passes through, or that hold together."""
    reason: str
    """In /readyz, `raftkv status` and `raftkv cluster status`."""
    advice: str
    """In both commands."""
    shown: str
    """Its state in `raftkv status`."""
    in_console: str = ""
    """Its state in a peer's console, if that differs."""
    is_maintainable: bool = False
    """etcdctl can inspect it, defragment it and save its data."""
    is_live: bool = True


OUT = Condition.OUT_OF_ROTATION
STATES = {
    "full": State({Condition.FULL, OUT}, "is full", "Free disk space", "not serving", is_maintainable=True),
    "stalled": State({Condition.STALLED, OUT}, "is stalled", "Check the device", "not serving", is_live=False),
    "outvoted": State({Condition.OUTVOTED}, "differs", "verifying its data", "not serving"),
    "salvaged": State({Condition.SALVAGED}, "compact history", "recovers by itself", "not serving"),
    "corrupt": State({Condition.CORRUPT, Condition.REPAIRING, OUT}, "repair", "", "repairing"),
    "without_data": State({Condition.WITHOUT_DATA, OUT}, "without data", "Correct --name", "starting"),
    # Its peer port is still closed, so to its peers it is down.
    "verifying": State({Condition.VERIFYING}, "verifying its store", "", "starting", in_console="down"),
    "starting": State({Condition.STARTING}, "", "", "starting"),
    "stopping": State({Condition.STOPPING}, "stopping", "Start it again", "not serving"),
}


def test_every_condition_without_service_has_a_state() -> None:
    listed = {condition for state in STATES.values() for condition in state.conditions}
    assert {condition for condition in Condition if not ALLOWED[condition].ready} <= listed


class Testbed:
    """Three members, of which the first, a follower, gets the fault."""

    __test__ = False

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        flags = (STABLE_LEADER, "--replace-lost-member", "--strict-reconfig-check=false")
        self.cluster = Cluster(RAFTKV, directory, 3, flags)
        self.victim, self.healthy, _ = self.cluster.members
        self.endpoints = ",".join(each.endpoint for each in self.cluster.members)
        self.metrics_port = free_port()
        self._fault_file = directory / "fault"
        self._set_fault("")
        script = str(Path(__file__).with_name("faulty_raftkv.py"))
        own = (f"--listen-metrics-urls=http://{HOST}:{self.metrics_port}", "--feature-gates=InitialCorruptCheck=true")
        self.victim.program = Program("raftkv", (sys.executable, script, str(self._fault_file), "serve", *own))

    def _set_fault(self, fault: str) -> None:
        self._fault_file.with_suffix(".new").write_text(fault)
        self._fault_file.with_suffix(".new").rename(self._fault_file)

    def enter(self, fault: str) -> None:
        victim = self.victim
        restarts = fault in ("without_data", "verifying", "starting")
        if restarts:
            victim.kill9()
        self._set_fault(fault)
        if fault == "without_data":
            victim.wipe()
            victim.once = ("--name=mistyped", f"--initial-cluster={victim.initial_cluster.replace('m0=', 'mistyped=')}")
        if restarts:
            victim.spawn()
        if fault == "stopping":
            victim.send_signal(signal.SIGTERM)

        def is_entered() -> bool:
            self.healthy.client.put(b"load", bytes(10_000))  # a full disk shows only when it is written to
            status, text = self.page("/readyz")
            return status == 503 and STATES[fault].reason in text and "is looking for" not in text

        wait_until(f"it is {fault}", is_entered, START_S)

    def leave(self, fault: str) -> None:
        self._set_fault("")
        if fault == "without_data":
            self.victim.kill9()
        if fault in ("without_data", "stopping"):
            self.victim.wait_exit(START_S)
            self.victim.spawn()
        wait_until("it is ready", lambda: self.page("/readyz")[0] == 200, START_S)
        self.victim.wait_serving()

    def page(self, path: str, port: int = 0, method: str = "GET") -> tuple[int, str]:
        """By default from the victim's metrics URL. Status 0: no response."""
        with closing(HTTPConnection(HOST, port or self.metrics_port, timeout=START_S)) as connection:
            try:
                connection.request(method, path)
                response = connection.getresponse()
                return response.status, response.read().decode()
            except ConnectionError:
                return 0, ""

    def is_serving_by_grpc_health(self) -> bool:
        check = ("grpc.health.v1.Health/Check", health_pb2.HealthCheckRequest(), health_pb2.HealthCheckResponse)
        with not_waiting_for_start(Client(self.victim.endpoint, timeout=START_S)) as client:
            try:
                return client.call(*check).status == health_pb2.HealthCheckResponse.SERVING
            except EtcdError:
                return False

    def critical_alerts(self) -> str:
        """What promtool says of those that fire if the metrics stay as they are for five minutes."""
        series = [{"series": 'up{job="etcd",instance="m0"}', "values": "1x5"}]
        for line in self.page("/metrics")[1].splitlines():
            if not line.startswith(("#", "grpc_")):
                name, value = line.rsplit(" ", 1)
                name, _, labels = name.rstrip("}").partition("{")
                series.append({"series": f'{name}{{job="etcd",instance="m0",{labels}}}', "values": f"{value}+0x5"})
        series += [{"series": f'up{{job="etcd",instance="{name}"}}', "values": "1x5"} for name in ("m1", "m2")]
        # What etcd's own rules have for a member that is up.
        of_etcd = 'label_replace(etcd_server_has_leader == 0, "alertname", "etcdNoLeader", "", "")'
        check = {"expr": f'ALERTS{{alertstate="firing",severity="critical"}} or {of_etcd}', "eval_time": "5m"}
        case = {"interval": "1m", "input_series": series, "promql_expr_test": [check]}
        path = self.directory / "rules-test.yaml"
        path.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [case]}))
        tested = subprocess.run([tool("promtool"), "test", "rules", path], capture_output=True, text=True, check=False)
        return tested.stdout + tested.stderr if tested.returncode else ""

    def console_state(self) -> str:
        return json.loads(self.page("/v3/inspect/cluster", self.healthy.client_port, "POST")[1])["members"][0]["state"]

    def cluster_status(self) -> str:
        """As if `raftkv cluster start` had started these processes."""
        members = self.cluster.members
        local = tuple(LocalMember(self.directory, each.name, each.client_port, each.peer_port) for each in members)
        LocalCluster(self.directory, "token", local).save()
        for pid, each in zip((member.pid for member in members), local, strict=True):
            each.process._write(processes._Identity(pid, processes._stat(pid)[1], processes._boot_id()))
        return run_cli(("cluster", "status", f"--dir={self.directory}")).stdout.decode()


@pytest.fixture(scope="session")
def go_client(tmp_path_factory: pytest.TempPathFactory) -> Path:
    lock = tmp_path_factory.getbasetemp().parent / "go-client.lock"
    return go_program.build(tmp_path_factory.mktemp("go-client"), lock)


@pytest.fixture
def testbed(tmp_path: Path) -> Iterator[Testbed]:
    tool("promtool")
    testbed = Testbed(tmp_path)
    try:
        testbed.cluster.start().let_lead(testbed.healthy)
        yield testbed
    finally:
        print(testbed.cluster.logs())
        testbed.cluster.discard()


def check_go_client(testbed: Testbed, go_client: Path, fault: str) -> None:
    command = [go_client, "rotation", testbed.endpoints]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:
        assert "step" in program.stdout.readline()
        testbed.enter(fault)
        program.communicate("\n")
    assert program.returncode == 0


def check_clients_that_prefer_it(testbed: Testbed) -> None:
    """Unlike Go's, these stay with the first endpoint that accepts a connection, as Java's does."""
    with connect(f"ipv4:{testbed.endpoints}") as channel:
        put = Calls(channel).KV.Put(rpc_pb2.PutRequest(key=b"grpcio"), timeout=START_S)
    with Client(testbed.endpoints, timeout=START_S) as client:
        assert client.get("rotation/primary", serializable=True) is not None, "it has read outdated data"
        assert client.put("own", "v").revision > put.header.revision


def check_views(testbed: Testbed, state: State) -> None:
    assert testbed.page("/health")[0] == 503
    assert (testbed.page("/livez")[0] == 200) == state.is_live
    assert not testbed.is_serving_by_grpc_health()
    alerts = testbed.critical_alerts()
    assert "RaftkvMemberNotServing" in alerts
    assert "etcdNoLeader" in alerts
    assert "RaftkvQuorumLost" not in alerts

    def status() -> dict | None:
        """A member may take longer to respond than the command waits."""
        done = run_cli(("status", "-o", "json", f"--endpoints={testbed.endpoints}"))
        report = json.loads(done.stdout)
        return report if (done.returncode, report["members"][0]["state"]) == (6, state.shown) else None

    findings = [each for each in wait_until(f"status says {state.shown}", status)["findings"] if each["member"] == "m0"]
    assert any(state.reason in each["text"] and state.advice in each["remedy"] for each in findings), findings
    wait_until("the console says the same", lambda: testbed.console_state() == (state.in_console or state.shown))
    local = wait_until("all members respond", lambda: "no answer" not in (text := testbed.cluster_status()) and text)
    assert state.shown in local.splitlines()[1]
    assert all(each in local for each in ("m0 does not serve", state.reason, state.advice, "2 of 3 members serving"))


def check_maintenance(testbed: Testbed, state: State) -> None:
    etcdctl = [etcd_tools.etcdctl(VERSION, testbed.directory).path, f"--endpoints={testbed.victim.endpoint}"]
    etcdctl += ["--dial-timeout=60s", "--command-timeout=60s"]
    assert state.reason in subprocess.check_output([*etcdctl, "endpoint", "status"], text=True)
    save = ("snapshot", "save", str(testbed.directory / "own.db"), f"--endpoints={testbed.victim.endpoint}")
    assert b"--allow-stale" in run_cli(save).stderr
    assert run_cli((*save, "--allow-stale")).returncode == 0
    for command in (["member", "list", "--consistency=s"], ["snapshot", "save", testbed.directory / "db"], ["defrag"]):
        subprocess.run([*etcdctl, *command], check=True, timeout=START_S)


@pytest.mark.parametrize("fault", STATES)
def test_a_member_that_does_not_serve_gets_out_of_the_way(testbed: Testbed, go_client: Path, fault: str) -> None:
    state = STATES[fault]
    check_go_client(testbed, go_client, fault)
    check_clients_that_prefer_it(testbed)
    check_views(testbed, state)
    if state.is_maintainable:
        check_maintenance(testbed, state)

    testbed.leave(fault)
    assert testbed.victim.client.value(b"own") == b"v"
    assert testbed.is_serving_by_grpc_health()
    wait_until("no critical alert is left", lambda: not testbed.critical_alerts(), START_S)

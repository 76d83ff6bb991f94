"""In every state in which a member runs but does not serve, it looks like one that was killed or that is starting.

Three real members, the programs of `clients.py`, etcdctl, and the shipped alert rules.
"""

import json
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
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
from tests.e2e.conditions.clients import CLIENTS, EXPIRES_S, Setup, require_programs
from tests.e2e.deploy.prometheus_support import RULES, tool
from tests.e2e.other_clients import go_program
from tests.support import etcd_tools, go_build
from tests.support.cli import run_cli
from tests.support.cluster import Cluster
from tests.support.elections import STABLE_LEADER
from tests.support.endpoints import open_channel
from tests.support.grpc_calls import Calls
from tests.support.processes import RAFTKV, START_S, Program
from tests.support.waiting import wait_until

pytestmark = pytest.mark.sources


EXITED, STARTING, SERVING = "exited", "starting", "serving"
SUFFERING = {EXITED: set(), STARTING: {"HAProxy with TCP checks"}, SERVING: set()}
"""The clients that fail in the controls, by how the member looks from outside."""


class State(NamedTuple):
    conditions: set[Condition]
    """Those that it passes through, or that hold together."""
    look: str
    reason: str
    """In /readyz, `raftkv status` and `raftkv cluster status`."""
    advice: str
    """In both commands."""
    shown: str
    """Its state in `raftkv status`."""
    in_console: str = ""
    """Its state in a peer's console, if that differs."""
    is_live: bool = True
    alert: str = "RaftkvMemberNotServing"
    """If it has closed its ports: fires although only the others are scraped."""


OUT = Condition.OUT_OF_ROTATION
STATES = {
    "full": State({Condition.FULL, OUT}, EXITED, "is full", "Free disk space", "not serving", alert="RaftkvDiskFull"),
    "stalled": State(
        {Condition.STALLED, OUT},
        EXITED,
        "is stalled",
        "Check the device",
        "not serving",
        is_live=False,
        alert="RaftkvDiskStalled",
    ),
    "without_data": State({Condition.WITHOUT_DATA, OUT}, EXITED, "without data", "Correct --name", "starting"),
    "outvoted": State({Condition.OUTVOTED}, STARTING, "differs", "verifying its data", "not serving"),
    "salvaged": State({Condition.SALVAGED}, STARTING, "compact history", "recovers by itself", "not serving"),
    "corrupt": State({Condition.CORRUPT, Condition.REPAIRING}, STARTING, "repair", "", "repairing"),
    # Its peer port is still closed, so to its peers it is down.
    "verifying": State({Condition.VERIFYING}, STARTING, "verifying its store", "", "starting", in_console="down"),
    "starting": State({Condition.STARTING}, STARTING, "", "", "starting"),
    "stopping": State({Condition.STOPPING}, SERVING, "stopping", "Start it again", "not serving"),
}


def test_every_condition_without_service_has_a_state() -> None:
    listed = {condition for state in STATES.values() for condition in state.conditions}
    assert {condition for condition in Condition if not ALLOWED[condition].ready} <= listed


class Testbed:
    """Three members, of which the first, a follower, gets the fault."""

    __test__ = False

    def __init__(self, directory: Path, *victim_flags: str) -> None:
        self.directory = directory
        flags = (STABLE_LEADER, "--replace-lost-member", "--strict-reconfig-check=false")
        self.cluster = Cluster(RAFTKV, directory, 3, flags)
        self.victim, self.healthy, _ = self.cluster.members
        self.endpoints = ",".join(each.endpoint for each in self.cluster.members)
        self.metrics_port = free_port()
        self._fault_file = directory / "fault"
        self.set_fault("")
        script = str(Path(__file__).with_name("faulty_raftkv.py"))
        own = (f"--listen-metrics-urls=http://{HOST}:{self.metrics_port}", "--feature-gates=InitialCorruptCheck=true")
        self.victim.program = Program(
            "raftkv", (sys.executable, script, str(self._fault_file), "serve", *own, *victim_flags)
        )

    def set_fault(self, fault: str) -> None:
        self._fault_file.with_suffix(".new").write_text(fault)
        self._fault_file.with_suffix(".new").rename(self._fault_file)

    def enter(self, fault: str) -> None:
        victim = self.victim
        restarts = fault in ("without_data", "verifying", "starting")
        if restarts:
            victim.kill9()
        self.set_fault(fault)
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
        wait_until(f"it looks {STATES[fault].look}", lambda: self.look() == STATES[fault].look, START_S)

    def look(self) -> str:
        with closing(HTTPConnection(self.victim.endpoint, timeout=EXPIRES_S)) as connection:
            try:
                connection.request("GET", "/version")
                connection.getresponse()
            except ConnectionRefusedError:
                return EXITED
            except TimeoutError:
                return STARTING
            except ConnectionError:
                return ""
        return SERVING

    def leave(self, fault: str) -> None:
        self.set_fault("")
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

    def critical_alerts(self, port: int = 0) -> str:
        """What promtool says of those that fire if the metrics at this port stay as they are for five minutes."""
        series = [{"series": f'up{{job="etcd",instance="{name}"}}', "values": "1x5"} for name in "abc"]
        for line in self.page("/metrics", port)[1].splitlines():
            if not line.startswith(("#", "grpc_")):
                name, value = line.rsplit(" ", 1)
                name, _, labels = name.rstrip("}").partition("{")
                series.append({"series": f'{name}{{job="etcd",instance="a",{labels}}}', "values": f"{value}+0x5"})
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
def go_programs(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    lock, directory = tmp_path_factory.getbasetemp().parent / "go-client.lock", tmp_path_factory.mktemp("go-client")
    lists = go_build.build(
        "the Go client of etcd 3.7", Path(__file__).with_name("lists"), ".", directory / "lists", lock
    )
    return go_program.build(directory, lock), lists


@pytest.fixture
def testbed(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Testbed]:
    """Its parameter, if any, is a flag of the victim."""
    testbed = Testbed(tmp_path, *getattr(request, "param", ()))
    try:
        testbed.cluster.start().let_lead(testbed.healthy)
        yield testbed
    finally:
        print(testbed.cluster.logs())
        testbed.cluster.discard()


def suffering_clients(testbed: Testbed, go_programs: tuple[Path, Path], fault: Callable[[], None]) -> dict[str, str]:
    """The errors of the clients that fail once the fault has begun."""
    require_programs()
    setup = Setup(testbed.endpoints.split(","), testbed.directory, *go_programs)
    with ExitStack() as stack, ThreadPoolExecutor(len(CLIENTS)) as pool:
        clients = {name: stack.enter_context(closing(start(setup))) for name, start in CLIENTS.items()}
        list(pool.map(next, clients.values()))
        fault()
        rest = {name: pool.submit(list, client) for name, client in clients.items()}
    return {name: repr(each.exception()) for name, each in rest.items() if each.exception()}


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


def check_closed_ports(testbed: Testbed, state: State) -> None:
    """The peers name the cause, and nobody saves the member's outdated data as a backup."""
    wait_until("an alert has the cause", lambda: state.alert in testbed.critical_alerts(testbed.healthy.client_port))
    etcdctl, saved = etcd_tools.etcdctl(VERSION, testbed.directory).path, testbed.directory / "saved.db"
    save = ("snapshot", "save", str(saved), f"--endpoints={testbed.victim.endpoint}")
    with suppress(subprocess.TimeoutExpired):  # it waits for a connection, as with an etcd that has exited
        assert subprocess.run([etcdctl, *save], timeout=EXPIRES_S, check=False).returncode
    assert run_cli((*save, f"--command-timeout={EXPIRES_S}s")).returncode
    assert not saved.exists()


def test_the_control_with_a_killed_member(testbed: Testbed, go_programs: tuple[Path, Path]) -> None:
    assert suffering_clients(testbed, go_programs, testbed.victim.kill9) == {}


@pytest.mark.parametrize("fault", STATES)
def test_a_member_that_does_not_serve_gets_out_of_the_way(
    testbed: Testbed, go_programs: tuple[Path, Path], fault: str
) -> None:
    """The state `starting` is the other control."""
    tool("promtool")
    state = STATES[fault]
    suffering = suffering_clients(testbed, go_programs, partial(testbed.enter, fault))
    assert suffering.keys() <= SUFFERING[state.look], suffering
    check_views(testbed, state)
    if state.look == EXITED:
        check_closed_ports(testbed, state)
    elif fault != "starting":  # as with etcd, which has no work there that a restart would abort
        assert testbed.page("/livez", testbed.victim.client_port)[0] == 200

    testbed.leave(fault)
    assert testbed.victim.client.value(b"own") == b"v"
    assert testbed.is_serving_by_grpc_health()
    for port in (testbed.metrics_port, testbed.healthy.client_port):
        wait_until("no critical alert is left", lambda port=port: not testbed.critical_alerts(port), START_S)


@pytest.mark.parametrize("testbed", [("--rpc-server=native",), ("--rpc-server=grpcio",)], indirect=True, ids=str)
def test_both_servers_close_hold_and_reopen_the_port(testbed: Testbed) -> None:
    options = (("grpc.use_local_subchannel_pool", 1),)
    testbed.enter("full")
    testbed.leave("full")
    testbed.enter("outvoted")
    with open_channel(testbed.victim.endpoint, options) as channel:
        held = Calls(channel).KV.Put.future(rpc_pb2.PutRequest(key=b"held"), timeout=START_S)
        testbed.leave("outvoted")
        held.result()
    assert testbed.victim.terminate() == 0


def test_a_member_whose_port_was_taken_meanwhile_exits_and_says_so(testbed: Testbed) -> None:
    victim = testbed.victim
    testbed.enter("full")
    with socket.create_server((HOST, victim.client_port)):
        testbed.set_fault("")
        assert victim.wait_exit(START_S) == 1
    assert f"cannot listen on {victim.client_url}: Address already in use" in victim.log_text()
    testbed.cluster.restart(victim)


def test_a_member_that_starts_on_a_full_disk_closes_its_port_and_serves_later(testbed: Testbed) -> None:
    testbed.enter("full")
    testbed.victim.kill9()
    testbed.victim.spawn()
    testbed.enter("full")
    testbed.leave("full")
    testbed.victim.client.put(b"through it")


def test_status_names_the_cause_if_the_client_urls_serve_no_pages(tmp_path: Path) -> None:
    testbed = Testbed(tmp_path)
    for each in testbed.cluster.members[1:]:
        each.once = (f"--listen-client-http-urls=http://{HOST}:{free_port()}",)

    def report() -> dict | None:
        found = json.loads(run_cli(("status", "-o", "json", f"--endpoints={testbed.endpoints}")).stdout)
        return found if found["members"][0]["state"] == "not serving" else None

    try:
        testbed.cluster.start().let_lead(testbed.healthy)
        testbed.enter("full")
        assert "The disk on m0 is full" in str(wait_until("status knows that it runs", report)["findings"])
    finally:
        testbed.cluster.discard()

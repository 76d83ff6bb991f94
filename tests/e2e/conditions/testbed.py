"""Three real members, of which one can be put into each state in which a member does not serve."""

import json
import signal
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

from bench.harness.ports import free_port
from raftkv.client import Client, EtcdError
from raftkv.client._starting import not_waiting_for_start
from raftkv.pb import health_pb2
from raftkv.server.conditions import Condition
from raftkv.system.launcher.ports import HOST
from raftkv.tools.devcluster import processes
from raftkv.tools.devcluster.directory import LocalCluster, LocalMember
from tests.e2e.conditions.clients import EXPIRES_S
from tests.e2e.deploy.prometheus_support import RULES, tool
from tests.support.cli import run_cli
from tests.support.cluster import Cluster
from tests.support.elections import STABLE_LEADER
from tests.support.processes import RAFTKV, START_S, Program
from tests.support.waiting import wait_until

EXITED, STARTING, SERVING = "exited", "starting", "serving"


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
    "verifying": State({Condition.VERIFYING}, STARTING, "verifying its store", "", "starting"),
    "starting": State({Condition.STARTING}, STARTING, "", "", "starting"),
    "stopping": State({Condition.STOPPING}, SERVING, "stopping", "Start it again", "not serving"),
}


class Faults:
    """Call it with the faults that `faulty_raftkv.py` should have from now on."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self("")

    def __call__(self, faults: str) -> None:
        self._path.with_suffix(".new").write_text(faults)
        self._path.with_suffix(".new").rename(self._path)

    def program(self, *flags: str) -> Program:
        script = str(Path(__file__).with_name("faulty_raftkv.py"))
        return Program("raftkv", (sys.executable, script, str(self._path), "serve", *flags))


class Testbed:
    """Three members, of which the first, a follower, gets the fault."""

    __test__ = False

    def __init__(self, directory: Path, *victim_flags: str) -> None:
        self.directory = directory
        flags = (STABLE_LEADER, "--strict-reconfig-check=false")
        self.cluster = Cluster(RAFTKV, directory, 3, flags)
        self.victim, self.healthy, _ = self.cluster.members
        self.endpoints = ",".join(each.endpoint for each in self.cluster.members)
        self.metrics_port = free_port()
        self.set_fault = Faults(directory / "fault")
        own = (f"--listen-metrics-urls=http://{HOST}:{self.metrics_port}",)
        self.victim.program = self.set_fault.program(*own, *victim_flags)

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

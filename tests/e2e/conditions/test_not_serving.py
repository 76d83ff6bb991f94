"""In every state in which a member runs but does not serve, it looks like one that was killed or that is starting.

Three real members, the programs of `clients.py`, etcdctl, and the shipped alert rules.
"""

import json
import socket
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

import pytest

from bench.etcd import VERSION
from bench.harness.ports import free_port
from raftkv.pb import rpc_pb2
from raftkv.server.conditions import ALLOWED, Condition
from raftkv.system.launcher.ports import HOST
from tests.e2e.conditions.clients import CLIENTS, EXPIRES_S, Setup, require_programs
from tests.e2e.conditions.testbed import EXITED, SERVING, STARTING, STATES, State, Testbed
from tests.e2e.deploy.prometheus_support import tool
from tests.e2e.other_clients import go_program
from tests.support import etcd_tools, go_build
from tests.support.cli import run_cli
from tests.support.endpoints import WAITING, open_channel
from tests.support.grpc_calls import Calls
from tests.support.processes import START_S
from tests.support.waiting import wait_until

pytestmark = pytest.mark.sources


SUFFERING = {EXITED: set(), STARTING: {"HAProxy with TCP checks"}, SERVING: set()}
"""The clients that fail in the controls, by how the member looks from outside."""


def test_every_condition_without_service_has_a_state() -> None:
    listed = {condition for state in STATES.values() for condition in state.conditions}
    listed.add(Condition.NOT_LISTENING)  # test_a_member_whose_port_was_taken_meanwhile_says_so_and_serves_later
    assert {condition for condition in Condition if not ALLOWED[condition].ready} <= listed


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
    testbed.enter("full")
    testbed.leave("full")
    testbed.enter("outvoted")
    with open_channel(testbed.victim.endpoint, WAITING) as channel:
        held = Calls(channel).KV.Put.future(rpc_pb2.PutRequest(key=b"held"), timeout=START_S)
        testbed.leave("outvoted")
        held.result()
    assert testbed.victim.terminate() == 0


@pytest.mark.parametrize("testbed", [("--rpc-server=native",), ("--rpc-server=grpcio",)], indirect=True, ids=str)
def test_a_member_whose_port_was_taken_meanwhile_says_so_and_serves_later(testbed: Testbed) -> None:
    victim = testbed.victim
    testbed.enter("full")
    with socket.create_server((HOST, victim.client_port)):
        testbed.set_fault("")
        reason = "this member cannot reopen a client URL"
        wait_until("it is not ready", lambda: reason in testbed.page("/readyz?verbose", testbed.metrics_port)[1])
        status = ("status", f"--endpoints={testbed.healthy.endpoint}")
        wait_until("status says why", lambda: f"m0 does not serve: {reason}" in run_cli(status).stdout.decode())
    testbed.leave("full")
    victim.client.put(b"through it")
    assert victim.log_text().count(f"cannot listen on {victim.client_url}: Address already in use") == 1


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

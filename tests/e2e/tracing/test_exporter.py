"""Tracing that is off, not installed, or unable to export takes nothing from a member's clients."""

import os
import signal
import sys
from pathlib import Path

import pytest

from bench.harness.ports import free_port
from raftkv.api.tracing.tracer import MAX_BACKLOG
from raftkv.pb import rpc_pb2
from raftkv.system.launcher.ports import HOST
from tests.e2e.tracing.support import Collector, Trace, exporters_of
from tests.support.patience import PATIENCE_S
from tests.support.processes import Program
from tests.support.waiting import wait_until

PUT = rpc_pb2.PutRequest(key=b"k" * 500)
SPANS_OF_A_PUT = 6
LIST_MODULES = "import atexit; atexit.register(lambda: print('modules:', *sys.modules))"


def raftkv_after(statement):
    return Program(
        "raftkv", (sys.executable, "-c", f"import sys; {statement}; from raftkv.__main__ import main; main()", "serve")
    )


def put_many(member, trace, count):
    for _ in range(count // 100):
        put = member.client.calls.KV.Put.future
        for each in [put(PUT, metadata=trace.metadata, timeout=PATIENCE_S) for _ in range(100)]:
            each.result()


@pytest.mark.parametrize("is_on", [False, True])
def test_the_member_never_imports_opentelemetry_and_without_the_flag_nothing(start_member, collector, is_on):
    member = start_member(*(collector.flags if is_on else ()), program=raftkv_after(LIST_MODULES))
    Trace().call(member.client.calls.KV.Put, PUT)
    assert len(exporters_of(member.pid)) == is_on
    assert member.terminate() == 0
    modules = member.log_text().rpartition("modules:")[2].split()
    assert "raftkv.api.services" in modules
    assert not {"opentelemetry.sdk", "grpc"} & set(modules)
    assert any("tracing" in each or "opentelemetry" in each for each in modules) == is_on


def test_without_the_extra_the_member_serves_and_names_it(start_member, collector):
    member = start_member(*collector.flags, program=raftkv_after("sys.modules['opentelemetry'] = None"))
    Trace().call(member.client.calls.KV.Put, PUT)
    assert "pip install opentelemetry-sdk" in member.wait_logged("raftkv[tracing] is not installed")
    assert exporters_of(member.pid) == []


def test_a_broken_installation_is_named_and_not_restarted(start_member, collector, tmp_path):
    (tmp_path / "grpc.py").write_text("raise ImportError('built for another Python')")
    member = start_member(*collector.flags, program=raftkv_after(f"sys.path.insert(0, {str(tmp_path)!r})"))
    Trace().call(member.client.calls.KV.Put, PUT)
    assert "restarting" not in member.wait_logged("built for another Python")


def test_a_collector_that_is_down_is_named_and_used_once_it_is_up(start_member):
    collector = Collector()
    member = start_member(*collector.flags, "--log-format=json")
    Trace().call(member.client.calls.KV.Put, PUT)
    log = member.wait_logged("failed to export some traces")
    assert "UNAVAILABLE" in log
    assert all(line.startswith("{") for line in log.splitlines()), "only the member writes to its log"
    collector.start()
    try:
        collector.catch_up(member)
    finally:
        collector.stop()


def test_while_the_exporter_is_behind_calls_are_served_and_not_sampled(member, collector):
    [exporter], trace = exporters_of(member.pid), Trace()
    os.kill(exporter, signal.SIGSTOP)
    try:
        put_many(member, trace, MAX_BACKLOG)
        member.wait_logged("calls are sampled faster than their spans can be exported")
    finally:
        os.kill(exporter, signal.SIGCONT)
    collector.catch_up(member)
    spans = collector.of(trace)
    assert MAX_BACKLOG <= len(spans) < MAX_BACKLOG * SPANS_OF_A_PUT * 0.8  # the socket holds some too
    assert len(spans) == SPANS_OF_A_PUT * sum(each.is_call for each in spans), "each trace is whole"


def test_ordinary_sampling_loses_nothing_and_warns_of_nothing(member, collector):
    trace = Trace()
    put_many(member, trace, 500)
    collector.wait_for(trace, calls=500)
    assert member.terminate() == 0
    assert "failed to export" not in member.log_text()


def test_a_member_stops_although_the_collector_hangs(member, collector):
    collector.is_responding.clear()
    [exporter] = exporters_of(member.pid)
    put_many(member, Trace(), 2000)
    assert member.terminate() == 0
    assert not Path(f"/proc/{exporter}").exists()


def test_a_killed_exporter_is_restarted(member, collector):
    os.kill(*exporters_of(member.pid), signal.SIGKILL)
    collector.catch_up(member)


def with_variables(**variables):
    return raftkv_after(f"import os; os.environ.update({variables!r})")


def test_variables_mean_what_they_mean_to_etcd(start_member, collector):
    program = with_variables(
        OTEL_EXPORTER_OTLP_TIMEOUT="90000",
        OTEL_EXPORTER_OTLP_COMPRESSION="none",
        OTEL_RESOURCE_ATTRIBUTES="k8s.pod.name=p0,service.name=other",
        http_proxy=f"http://{HOST}:{free_port()}",
        no_proxy="",
    )
    member, trace = start_member(*collector.flags, program=program), Trace()
    trace.call(member.client.calls.KV.Put, PUT)
    assert collector.wait_for(trace)["put"].resource == {"k8s.pod.name": "p0", "service.name": "etcd"}
    assert 0 < collector.seconds_left < 100


def test_the_exporter_does_not_outlast_a_killed_member_for_a_collector_that_hangs(start_member, collector):
    member = start_member(*collector.flags, program=with_variables(OTEL_EXPORTER_OTLP_TIMEOUT="3600000"))
    [exporter] = exporters_of(member.pid)
    collector.is_responding.clear()
    Trace().call(member.client.calls.KV.Put, PUT)
    wait_until("an export is in flight", lambda: collector.seconds_left)
    member.kill9()

    def has_exited():
        try:
            return not Path(f"/proc/{exporter}/cmdline").read_bytes()  # that of a zombie is empty
        except OSError:
            return True

    wait_until("the exporter exits", has_exited)

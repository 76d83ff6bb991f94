"""The manual's trace of a put, from a real Jaeger."""

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

from bench.gomodule import BuildError, Module
from bench.harness.ports import free_port
from raftkv.system.launcher.ports import HOST
from raftkv.system.launcher.process import Process
from tests.support.manual import blocks, examples, section
from tests.support.patience import PATIENCE_S
from tests.support.waiting import wait_until

JAEGER = Module("jaeger", "1.76.0", Path(__file__).with_name("jaeger"), "three minutes", timeout_s=1500, uses_c=False)
SERVERS = (
    "collector.otlp.grpc",
    "query.http-server",
    "admin.http",
    "collector.grpc-server",
    "collector.http-server",
    "collector.otlp.http",
    "query.grpc-server",
)


def responds(address):
    try:
        return urlopen(f"http://{address}/api/services", timeout=PATIENCE_S).close() is None
    except OSError:
        return False


@pytest.fixture
def jaeger(tmp_path):
    """The addresses of its collector and of its queries."""
    try:
        program = JAEGER.build("all-in-one", "github.com/jaegertracing/jaeger/cmd/all-in-one")
    except BuildError as reason:
        pytest.skip(f"Jaeger cannot be built: {reason}")
    addresses = {name: f"{HOST}:{free_port()}" for name in SERVERS}
    process = Process("jaeger", tmp_path / "jaeger.log", error=AssertionError)
    flags = [f"--{name}.host-port={address}" for name, address in addresses.items()]
    process.spawn([str(program), *flags], {"OTEL_TRACES_SAMPLER": "always_off"})  # or it sends its own to port 4317
    try:
        process.wait_ready(lambda: responds(addresses["query.http-server"]))
        yield addresses["collector.otlp.grpc"], addresses["query.http-server"]
    finally:
        process.kill()


@pytest.mark.timeout(1800)
@pytest.mark.skipif(not (shutil.which("curl") and shutil.which("jq")), reason="needs curl and jq")
def test_the_trace_of_a_put(jaeger, start_member, tmp_path):
    collector, queries = jaeger
    text = section("docs/operations/tracing.md", "Find where a write waits")
    [start] = blocks("sh", text)
    member = start_member(*shlex.split(start)[2:], f"--distributed-tracing-address={collector}")
    variables = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "ETCDCTL_ENDPOINTS": member.endpoint}

    def run(example):
        command = example.command.replace("127.0.0.1:16686", queries)
        return subprocess.run(command, shell=True, cwd=tmp_path, env=variables, capture_output=True, text=True).stdout

    def names(output):
        return sorted(line.split()[2] for line in output.splitlines())

    put, fetch, show = examples(text)
    assert put.shows(run(put))
    wait_until("Jaeger has all spans", lambda: names(run(fetch) + run(show)) == names(show.output))

"""Addresses and OTEL_* variables mean what they mean to etcd, but what should go by TLS never goes in plain text."""

from contextlib import ExitStack

import grpc
import pytest

from raftkv.pb import rpc_pb2
from tests.e2e.tracing.support import Collector, Trace
from tests.support.certificates import Authority
from tests.support.processes import RAFTKV, Program

PUT = rpc_pb2.PutRequest(key=b"abcdef")
ADDRESS = "127.0.0.1:{port}"
CA = {"CERTIFICATE": "{ca}"}
SYSTEM_CA = {"SSL_CERT_FILE": "{ca}"}
PAIR = {"CLIENT_CERTIFICATE": "{cert}", "CLIENT_KEY": "{key}"}
EXPORT_EXPIRES_S = 1


@pytest.fixture
def send(start_member, tmp_path):
    """`send(program, kind, address, variables)` traces a put to a new collector: plain, tls or mutual."""
    authority = Authority(tmp_path)
    server, client = authority.server(), authority.client("member")
    (tmp_path / "junk").write_text("junk")
    files = {"ca": authority.ca, "cert": client.cert, "key": client.key, "dir": tmp_path}
    pairs = [(server.key.read_bytes(), server.cert.read_bytes())]
    credentials = {
        "plain": None,
        "tls": grpc.ssl_server_credentials(pairs),
        "mutual": grpc.ssl_server_credentials(pairs, authority.ca.read_bytes(), require_client_auth=True),
    }

    def send(program, kind, address, variables):
        collector, trace = Collector().start(credentials[kind]), Trace()
        stack.callback(collector.stop)
        words = [f"--distributed-tracing-address={address}", "OTEL_BSP_SCHEDULE_DELAY=50"]
        for name, value in variables.items():
            words.append(f"{name if name.startswith(('OTEL', 'SSL')) else f'OTEL_EXPORTER_OTLP_{name}'}={value}")
        flag, *environment = (each.format(port=collector.address.partition(":")[2], **files) for each in words)
        program = Program(program.kind, ("env", *environment, *program.command))
        member = start_member("--enable-distributed-tracing", flag, program=program)
        trace.call(member.client.calls.KV.Put, PUT)
        return member, collector, trace

    with ExitStack() as stack:
        yield send


@pytest.mark.parametrize(
    ("kind", "address", "variables"),
    [
        ("plain", ":{port}", {"CERTIFICATE": " ", "TIMEOUT": "10s", "COMPRESSION": "zstd"}),
        ("plain", "dns:///localhost:{port}", {"ENDPOINT": "unix://{dir}/none", "COMPRESSION": "gzip"}),
        ("plain", f"passthrough:///{ADDRESS}", {"ENDPOINT": f"https://{ADDRESS}", "TRACES_INSECURE": "true"}),
        ("plain", ADDRESS, {"HEADERS": "X-A=a%20b, x-b = c=d ,junk", "OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT": "3"}),
        (
            "plain",
            ADDRESS,
            {"OTEL_SDK_DISABLED": "true", "OTEL_SERVICE_NAME": "x", "OTEL_TRACES_SAMPLER": "always_off"},
        ),
        ("plain", ADDRESS, {"OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT": "-1"}),
        ("tls", ADDRESS, CA | {"HEADERS": "x-a=1", "TRACES_HEADERS": "x-b=2", "INSECURE": "true"}),
        ("tls", "localhost:{port}", {"TRACES_CERTIFICATE": "{ca}", "CERTIFICATE": "{cert}", "CLIENT_KEY": "{key}"}),
        ("mutual", ADDRESS, PAIR | {"TRACES_CERTIFICATE": "{ca}"}),
        ("mutual", ADDRESS, CA | {"TRACES_CLIENT_CERTIFICATE": "{cert}", "TRACES_CLIENT_KEY": "{key}"}),
        ("mutual", ADDRESS, SYSTEM_CA | PAIR),
    ],
    ids=str,
)
def test_the_collector_gets_what_it_gets_from_etcd(send, etcd, kind, address, variables):
    received = []
    for program in (etcd, RAFTKV):
        _, collector, trace = send(program, kind, address, variables)
        put = collector.wait_for(trace)["put"]
        headers = {name: value for name, value in collector.headers.items() if name.startswith("x-")}
        received.append((put.attributes, put.resource, headers))
    assert received[1] == received[0]


@pytest.mark.parametrize(
    ("variables", "problem"),
    [
        ({"CERTIFICATE": "{dir}/missing"}, "/missing"),
        ({"TRACES_CERTIFICATE": "{dir}/junk"}, "Failed to export"),
        ({"CLIENT_CERTIFICATE": "{cert}", "CLIENT_KEY": "{dir}/junk"}, "Failed to export"),
        ({"CLIENT_KEY": "{key}"}, "Failed to export"),
        ({"INSECURE": "true", "TRACES_INSECURE": "false"}, "Failed to export"),
        ({"ENDPOINT": f"https://{ADDRESS}"}, "Failed to export"),
    ],
    ids=str,
)
def test_where_etcd_falls_back_to_plain_text_nothing_is_sent(send, etcd, variables, problem):
    _, collector, trace = send(etcd, "plain", ADDRESS, variables)
    assert "put" in collector.wait_for(trace)
    member, collector, _ = send(RAFTKV, "plain", ADDRESS, variables | {"TIMEOUT": EXPORT_EXPIRES_S * 1000})
    assert problem in member.wait_logged("failed to export some traces")
    assert (collector.spans, collector.headers) == ([], {})


@pytest.mark.parametrize(
    ("kind", "address", "variables"),
    [
        ("plain", f"http://{ADDRESS}", {}),
        ("tls", f"https://{ADDRESS}", SYSTEM_CA | {"INSECURE": "true"}),
        ("tls", ADDRESS, SYSTEM_CA | {"INSECURE": "false"}),
        ("tls", ADDRESS, SYSTEM_CA | {"TRACES_ENDPOINT": f"https://{ADDRESS}"}),
    ],
    ids=str,
)
def test_settings_with_which_etcd_does_not_reach_the_collector(send, kind, address, variables):
    _, collector, trace = send(RAFTKV, kind, address, variables)
    assert "put" in collector.wait_for(trace)

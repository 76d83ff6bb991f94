"""Server reflection, which etcd does not have (G-01): off by default; with the flag, grpcurl works."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import grpc
import pytest

from raftkv.pb import reflection_pb2
from tests.contract.support import GRPCIO, Client, Code, Connected, Stream, rejected
from tests.support import go_build
from tests.support.patience import PATIENCE_S
from tests.support.processes import Program, Server

_SOURCES: Final = Path(__file__).parent / "grpcurl"
_PACKAGE: Final = "github.com/fullstorydev/grpcurl/cmd/grpcurl"
_VERSIONS: Final = ("v1", "v1alpha")
_SERVICES: Final = {
    *(f"etcdserverpb.{name}" for name in ("KV", "Watch", "Lease", "Cluster", "Maintenance", "Auth")),
    "v3lockpb.Lock",
    "v3electionpb.Election",
    "raftkvpb.Backup",
    "raftkvpb.History",
    "raftkvpb.Inspect",
    "raftkvpb.Quota",
    "grpc.health.v1.Health",
    *(f"grpc.reflection.{version}.ServerReflection" for version in _VERSIONS),
}
Request = reflection_pb2.ServerReflectionRequest


@pytest.fixture(scope="module", params=["native", GRPCIO])
def reflecting_server(
    request: pytest.FixtureRequest, subject_program: Program, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Server]:
    if subject_program.kind == "etcd":
        pytest.skip("etcd has no server reflection")
    flags = ["--enable-grpc-reflection", f"--rpc-server={request.param}"]
    server = Server(subject_program, tmp_path_factory.mktemp("reflection"), flags)
    try:
        yield server.start()
    finally:
        server.stop()


@pytest.fixture
def reflecting_client(reflecting_server: Server, connected: Connected) -> Client:
    return connected(reflecting_server)


def _stream(client: Client, version: str = "v1") -> Stream:
    path = f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo"
    response = reflection_pb2.ServerReflectionResponse.FromString
    return Stream(client.channel.stream_stream(path, Request.SerializeToString, response))


@pytest.mark.parametrize("version", _VERSIONS)
def test_g_01_off_by_default(client: Client, version: str) -> None:
    unknown = (Code.UNIMPLEMENTED, f"unknown service grpc.reflection.{version}.ServerReflection")
    with _stream(client, version) as stream, rejected(unknown):
        stream.send(Request(list_services="*"))
        stream.next()


@pytest.mark.parametrize("version", _VERSIONS)
def test_every_kind_of_request(reflecting_client: Client, version: str) -> None:
    with _stream(reflecting_client, version) as stream:

        def query(**fields: Any) -> Any:
            request = Request(host="somewhere", **fields)
            stream.send(request)
            response = stream.next()
            assert (response.valid_host, response.original_request) == ("somewhere", request)
            return response

        def files(**fields: Any) -> list[str]:
            found = query(**fields).file_descriptor_response.file_descriptor_proto
            return [
                name for each in found for name in ("rpc.proto", "auth.proto", "kv.proto") if name.encode() in each[:20]
            ]

        def rejection(**fields: Any) -> int:
            return int(query(**fields).error_response.error_code)

        assert {each.name for each in query(list_services="*").list_services_response.service} == _SERVICES
        assert files(file_containing_symbol="etcdserverpb.KV") == ["rpc.proto", "auth.proto", "kv.proto"]
        # Imports that were already sent are not repeated, but a requested file always is.
        assert files(file_containing_symbol="etcdserverpb.PutRequest.key") == ["rpc.proto"]
        assert files(file_containing_symbol="etcdserverpb.KV.Put") == ["rpc.proto"]
        assert files(file_by_filename="kv.proto") == ["kv.proto"]
        none = query(all_extension_numbers_of_type="mvccpb.KeyValue").all_extension_numbers_response
        assert (none.base_type_name, list(none.extension_number)) == ("mvccpb.KeyValue", [])
        extension = reflection_pb2.ExtensionRequest(containing_type="mvccpb.KeyValue", extension_number=100)
        for fields in (
            {"file_containing_symbol": "etcdserverpb.Nothing"},
            {"file_containing_symbol": ""},
            {"file_by_filename": "peer.proto"},  # the peer protocol is not exposed
            {"all_extension_numbers_of_type": "x"},
            {"file_containing_extension": extension},
        ):
            assert rejection(**fields) == Code.NOT_FOUND.value[0]


def test_empty_request_is_rejected(reflecting_client: Client) -> None:
    with (
        _stream(reflecting_client) as stream,
        rejected((Code.INVALID_ARGUMENT, "the reflection request is empty")),
    ):
        stream.send(Request())
        stream.next()


def test_ws_02_malformed_request_fails_the_stream(reflecting_client: Client) -> None:
    call = reflecting_client.channel.stream_stream("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo")
    with pytest.raises(grpc.RpcError, match="error unmarshalling request"):
        list(call(iter([b"\xff"]), timeout=PATIENCE_S))


def test_er_03_streams_end_with_the_server(reflecting_server: Server, reflecting_client: Client) -> None:
    with _stream(reflecting_client) as stream:
        stream.send(Request(list_services="*"))
        stream.next()
        reflecting_server.terminate()
        with rejected((Code.UNAVAILABLE, "etcdserver: server stopped")):
            stream.next()
    reflecting_server.start()


# --- grpcurl ----------------------------------------------------------------------------------------------------------


@pytest.fixture(scope="session")
def grpcurl(tmp_path_factory: pytest.TempPathFactory) -> Path:
    program = tmp_path_factory.mktemp("grpcurl") / "grpcurl"
    return go_build.build(
        "grpcurl", _SOURCES, _PACKAGE, program, tmp_path_factory.getbasetemp().parent / "grpcurl.lock"
    )


def test_grpcurl_knows_what_to_call(grpcurl: Path, reflecting_server: Server) -> None:
    def run(*words: str, data: str | None = None) -> str:
        command = [
            str(grpcurl),
            "-plaintext",
            *([] if data is None else ["-d", data]),
            reflecting_server.endpoint,
            *words,
        ]
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    assert set(run("list").split()) == _SERVICES
    assert "etcdserverpb.KV.Put" in run("list", "etcdserverpb.KV").split()
    assert "rpc Put ( .etcdserverpb.PutRequest )" in run("describe", "etcdserverpb.KV.Put")
    for service in _SERVICES:
        run("describe", service)
    run("etcdserverpb.KV/Put", data='{"key": "Z3JwY3VybA==", "value": "eA=="}')
    [found] = json.loads(run("etcdserverpb.KV/Range", data='{"key": "Z3JwY3VybA=="}'))["kvs"]
    assert (found["key"], found["value"]) == ("Z3JwY3VybA==", "eA==")

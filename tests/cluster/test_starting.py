"""The client port of a member that does not serve yet: it accepts connections, and holds them as etcd does."""

import json
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Final

import pytest

from raftkv.cli.main import run
from raftkv.client import AsyncClient, Client, Unavailable
from raftkv.client._starting import not_waiting_for_start
from raftkv.pb import rpc_pb2
from raftkv.system.launcher.ports import HOST
from raftkv.tools.http_client import BadResponse, HttpClient
from tests.support.cluster import Cluster, Member
from tests.support.endpoints import WAITING, is_open, open_channel, tls_files
from tests.support.grpc_calls import Calls
from tests.support.processes import START_S, Program
from tests.support.secure import SecureCluster
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.beyond_etcd("etcd does not tell raftkv's clients that it is starting")]

FOR_EVER_S: Final = 3600.0
"""A client that waited for this timeout would exceed that of the test."""


def start_until_open(member: Member) -> None:
    member.spawn()
    wait_until(f"{member.name} accepts connections", lambda: is_open(member.endpoint), START_S)


def client(*endpoints: str) -> Client:
    return Client(endpoints, timeout=FOR_EVER_S, **tls_files(endpoints[0]))


@pytest.fixture(params=["native", "native-tls", "grpcio", "grpcio-tls"])
def pair(request: pytest.FixtureRequest, subject_program: Program, tmp_path: Path) -> Iterator[Cluster]:
    """Two members that are not started."""
    server, _, tls = request.param.partition("-")
    cluster = (SecureCluster if tls else Cluster)(subject_program, tmp_path, 2, (f"--rpc-server={server}",))
    yield cluster
    cluster.discard()


def test_writes_that_follow_a_tcp_probe_wait_for_the_quorum(pair: Cluster) -> None:
    first, second = pair.members
    start_until_open(first)
    with not_waiting_for_start(client(first.endpoint)) as asking, pytest.raises(Unavailable, match="still starting"):
        asking.put("rejected", "v")

    with ThreadPoolExecutor() as pool, client(first.endpoint) as ours, open_channel(first.endpoint, WAITING) as channel:
        put = Calls(channel).KV.Put
        theirs = put.future(rpc_pb2.PutRequest(key=b"grpcio"), timeout=START_S)  # without wait_for_ready
        own = pool.submit(ours.with_timeout(START_S).put, "own", "v")
        start_until_open(second)
        theirs.result()
        own.result()
        put(rpc_pb2.PutRequest(key=b"later"), timeout=START_S)
        found = Calls(channel).KV.Range(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0"), timeout=START_S)
    assert [each.key for each in found.kvs] == [b"grpcio", b"later", b"own"]


async def test_own_clients_do_not_wait_for_a_starting_member_if_another_serves(
    new_cluster: Callable[..., Cluster], capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = new_cluster(3).start()
    cut_off = cluster.followers()[0]
    other = cluster.others(cut_off)[0]
    cut_off.terminate()
    cut_off.once = ("--listen-peer-urls=http://127.0.0.1:0",)  # no peer finds it there
    start_until_open(cut_off)

    with client(cut_off.endpoint, other.endpoint) as blocking:
        blocking.put("blocking", "v")
    async with AsyncClient([cut_off.endpoint, other.endpoint], timeout=FOR_EVER_S) as asynchronous:
        await asynchronous.put("asyncio", "v")
    with HttpClient(HOST, cut_off.client_port, FOR_EVER_S) as http, pytest.raises(BadResponse, match="503"):
        http.get("/raftkv/member")

    capsys.readouterr()
    run(["status", "-o", "json", f"--endpoints={other.endpoint}"])
    states = {each["name"]: each["state"] for each in json.loads(capsys.readouterr().out)["members"]}
    assert states[cut_off.name] == "starting"
    assert cut_off.terminate() == 0


def test_http_requests_wait_while_a_member_looks_for_its_cluster(new_cluster: Callable[..., Cluster]) -> None:
    """Here it waits at a discovery service, before it has any data."""
    (registry,) = new_cluster(1).start().members
    registry.client.put(b"/_etcd/registry/t/_config/size", b"2")
    flags = (f"--discovery-endpoints={registry.endpoint}", "--discovery-token=t")
    member, other = new_cluster(2, *flags, failover=True).members
    member.initial_cluster = other.initial_cluster = ""
    start_until_open(member)
    with not_waiting_for_start(client(member.endpoint)) as asking, pytest.raises(Unavailable, match="is waiting"):
        asking.get("k")
    with closing(HTTPConnection(member.endpoint, timeout=START_S)) as http:
        http.request("POST", "/v3/kv/put", json.dumps({"key": "aw=="}))
        other.spawn()
        assert http.getresponse().status == 200

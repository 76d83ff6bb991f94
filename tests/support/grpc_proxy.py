"""etcd's gRPC proxy, in front of a member."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc

from bench.harness.ports import free_port
from raftkv.pb import rpc_pb2
from raftkv.system.launcher.command import clean_environment
from raftkv.system.launcher.ports import HOST
from raftkv.system.launcher.process import Process
from tests.support.grpc_calls import Calls, connect
from tests.support.processes import Program

_PROBE_EXPIRES_S = 1.0


@contextmanager
def grpc_proxy(etcd: Program, endpoint: str, directory: Path) -> Iterator[str]:
    """Runs the proxy, and returns its address once it serves."""
    address = f"{HOST}:{free_port()}"
    flags = [f"--endpoints={endpoint}", f"--listen-addr={address}", f"--advertise-client-url={address}"]
    process = Process("grpc-proxy", directory / "grpc-proxy.log", cwd=directory, new_session=False)

    def serves() -> bool:
        try:
            Calls(channel).KV.Range(rpc_pb2.RangeRequest(key=b"x"), timeout=_PROBE_EXPIRES_S)
        except grpc.RpcError:
            return False
        return True

    process.spawn([*etcd.command, "grpc-proxy", "start", *flags], clean_environment())
    try:
        with connect(address) as channel:
            process.wait_ready(serves)
        yield address
    finally:
        process.kill()

"""gRPC's interoperability tests against both servers, with Go's client.

Cases are left out if they need features that no etcd service uses: response metadata (custom_metadata), compressed
responses (server_compressed_*), knowing whether a request was compressed (client_compressed_*), cloud credentials and
load reports.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Final

import pytest

from raftkv.rpc.limits import Limits
from raftkv.rpc.tls.contexts import server_tls
from tests.support import go_build
from tests.support.certificates import Authority, Pair
from tests.unit.rpc import interop_service
from tests.unit.rpc.kit import listening
from tests.unit.rpc.tls_kit import settings

_SOURCES: Final = Path(__file__).parent / "interop"
_PACKAGE: Final = "google.golang.org/grpc/interop/client"
_CASE_LIMIT_S: Final = 60
LIMITS: Final = Limits(max_message_bytes=2 << 20)

_GO_CASES: Final = (
    "empty_unary",
    "large_unary",
    "client_streaming",
    "server_streaming",
    "ping_pong",
    "empty_stream",
    "cancel_after_begin",
    "cancel_after_first_response",
    "timeout_on_sleeping_server",
    "status_code_and_message",
    "special_status_message",
    "unimplemented_method",
    "unimplemented_service",
    "pick_first_unary",
    "rpc_soak",
    "channel_soak",
)


@pytest.fixture(scope="session")
def go_client(tmp_path_factory: pytest.TempPathFactory) -> Path:
    program = tmp_path_factory.mktemp("interop") / "client"
    lock = tmp_path_factory.getbasetemp().parent / "interop.lock"
    return go_build.build("Go's interoperability client", _SOURCES, _PACKAGE, program, lock)


async def _run_go(program: Path, *flags: str) -> tuple[int | None, str]:
    process = await asyncio.create_subprocess_exec(program, *flags, stderr=asyncio.subprocess.PIPE)
    try:
        _, output = await asyncio.wait_for(process.communicate(), _CASE_LIMIT_S)
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    return process.returncode, output.decode()


@pytest.mark.nightly
@pytest.mark.parametrize(("kind", "is_tls"), [("native", False), ("native", True), ("grpcio", False)])
async def test_go_client_passes(
    go_client: Path, kind: str, is_tls: bool, authority: Authority, server_pair: Pair
) -> None:
    tls = server_tls(settings(authority, server_pair, wants_client_cert=False)) if is_tls else None
    async with listening(interop_service.routes(), kind, LIMITS, tls=tls) as server:
        flags = ["--server_host=127.0.0.1", f"--server_port={server.port}"]
        if is_tls:
            flags += ["--use_tls", "--use_test_ca", f"--ca_file={authority.ca}"]
        for case in _GO_CASES:
            code, output = await _run_go(go_client, f"--test_case={case}", *flags)
            # The client cancels and half-closes at once. If the half-close leaves first, OK is the right response.
            has_raced = case == "cancel_after_begin" and "got error code 0, want 1" in output
            assert code == 0 or has_raced, f"{case}: {output}"
        assert server.stats.handler_errors == 0

        # A failing case is detected: this one expects response metadata.
        code, output = await _run_go(go_client, "--test_case=custom_metadata", *flags)
        assert code != 0
        assert "Expected exactly one header from server" in output

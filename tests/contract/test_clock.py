"""A member whose wall clock jumps by hours, including across restarts. Nothing that clients see depends on it
(RF-74)."""

import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2
from tests.contract.support import Connected, new_prefix, prefix_end
from tests.support.processes import Program, Server

_SPREAD_S = 6 * 3600
_JUMPING = Program(
    "raftkv", (sys.executable, str(Path(__file__).with_name("jumping_raftkv.py")), str(_SPREAD_S), "serve")
)


@pytest.fixture
def jumping(subject_program: Program, tmp_path: Path) -> Iterator[Server]:
    if subject_program.kind == "etcd":
        pytest.skip("the clock is patched inside a Python process")
    server = Server(_JUMPING, tmp_path)
    try:
        yield server.start()
    finally:
        server.stop()


def test_rf_74_leases_run_by_the_monotonic_clock(jumping: Server, connected: Connected) -> None:
    client, prefix = connected(jumping), new_prefix()
    started_s = time.monotonic()
    short, kept = client.grant(2).ID, client.grant(60).ID
    client.put(prefix + b"short", lease=short)
    client.put(prefix + b"kept", lease=kept)
    with client.keep_alive() as renewals:
        while client.range(prefix + b"short").kvs:
            assert time.monotonic() - started_s < 40, "the lease did not expire"
            renewals.send(rpc_pb2.LeaseKeepAliveRequest(ID=kept))
            assert renewals.next().TTL == 60
            time.sleep(0.2)
    assert time.monotonic() - started_s > 1.8
    assert client.only(prefix + b"kept").lease == kept
    assert 20 < client.time_to_live(kept).TTL <= 60


@pytest.mark.slow
def test_rf_74_no_write_is_lost_across_restarts(jumping: Server, connected: Connected) -> None:
    prefix = new_prefix()
    for life in range(4):
        client = connected(jumping)
        revisions = [client.put(prefix + b"%d-%d" % (life, number)).header.revision for number in range(50)]
        assert revisions == list(range(revisions[0], revisions[0] + 50))
        assert client.range(prefix, prefix_end(prefix), count_only=True).count == 50 * (life + 1)
        jumping.kill9()
        jumping.start()

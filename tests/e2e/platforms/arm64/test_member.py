"""A compiled member on an emulated arm64 kernel with 16 KiB pages, alone and with members of the host."""

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count, islice
from pathlib import Path
from random import Random
from urllib.request import urlopen

import pytest

from raftkv.client import Client
from tests.e2e.platforms.arm64.machine import SLOW_ELECTIONS, TIMEOUT_S, Machine
from tests.support.cli import run_cli
from tests.support.processes import RAFTKV, Server
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.arm64, pytest.mark.timeout(3600)]  # the first test waits for the compiler

VALUES = {
    **{b"random/\xff%d" % number: Random(number).randbytes(100 * number**2) for number in range(25)},
    **{b"compressible/%d" % number: b"text " * 1000 * number for number in range(5)},
}
"""From empty to several pages. C's `char` is unsigned on arm64, so the keys have bytes above 127 too."""


def write(client: Client) -> None:
    for key, value in VALUES.items():
        client.put(key, value)


def stored(client: Client) -> dict[bytes, bytes]:
    return {each.key: each.value for each in client.scan(prefix=b"")}


def test_the_member_runs_compiled_arm64_code_on_16_kib_pages(machine: Machine) -> None:
    with machine.serve("/data/member"):
        assert "compiled=true" in machine.member_log()
        maps = machine.run("cat /proc/$(cat /tmp/pid)/smaps")
    assert "/site/raftkv_compiled__mypyc.cpython-311-aarch64-linux-gnu.so" in maps
    assert {line.split()[1] for line in maps.splitlines() if line.startswith("KernelPageSize:")} == {"16"}


def test_no_acknowledged_write_is_lost_when_the_machine_is_killed(machine: Machine) -> None:
    acknowledged: dict[bytes, bytes] = {}

    def keep_writing(client: Client, writer: int) -> None:
        for number in count():
            key = b"%d/%d" % (writer, number)
            value = Random(key).randbytes(3000)
            client.put(key, value)
            acknowledged[key] = value

    # The client is closed first, which ends the writers that are waiting for a connection.
    with ThreadPoolExecutor() as threads, machine.serve("/data/member") as client:
        writers = [threads.submit(keep_writing, client, writer) for writer in range(3)]
        wait_until("500 writes are acknowledged", lambda: len(acknowledged) >= 500, TIMEOUT_S)
        assert all(writer.running() for writer in writers)
        machine.kill()
    machine.boot()
    with machine.serve("/data/member") as client:
        found = stored(client)
    assert [key for key, value in acknowledged.items() if found.get(key) != value] == []


def test_the_history_survives_a_crash_and_a_defragmentation(machine: Machine) -> None:
    with machine.serve("/data/member") as client:
        write(client)
    machine.kill_member()
    with machine.serve("/data/member") as client:
        client.maintenance.defragment()
        with client.watch(prefix=b"", revision=1) as watch:
            assert {event.key: event.value for event in islice(watch, len(VALUES))} == VALUES


def test_scrubbing_finds_an_intact_store_intact(machine: Machine) -> None:
    def scrubbed(counter: str) -> float:
        with urlopen(f"http://{machine.endpoint}/metrics", timeout=TIMEOUT_S) as response:
            page = response.read().decode()
        return float(re.search(rf"^raftkv_scrub_{counter}_total (.+)", page, re.MULTILINE)[1])

    with machine.serve("/data/member", "--scrub-interval=1s") as client:
        write(client)
    passes = scrubbed("passes")
    wait_until("a whole pass has followed the writes", lambda: scrubbed("passes") >= passes + 2, TIMEOUT_S)
    assert scrubbed("bad_pages") == 0


@pytest.mark.parametrize("own_format", [True, False], ids=["raftkv", "etcd"])
def test_snapshots_are_restored_both_ways(
    machine: Machine, raftkv_server: Server, tmp_path: Path, own_format: bool
) -> None:
    with Client(raftkv_server.endpoint, timeout=TIMEOUT_S) as host:
        write(host)
        host_hash = host.maintenance.hash_kv().hash
        host.maintenance.snapshot(machine.share / "host.db", own_format=own_format)

    machine.run("raftkv snapshot restore /share/host.db --data-dir=/data/member")
    with machine.serve("/data/member") as arm:
        assert arm.maintenance.hash_kv().hash == host_hash
        write(arm)
        arm_hash = arm.maintenance.hash_kv().hash
        arm.maintenance.snapshot(tmp_path / "arm.db", own_format=own_format)

    run_cli(["snapshot", "restore", "arm.db", "--data-dir=data"], cwd=tmp_path).check_returncode()
    restored = Server(RAFTKV, tmp_path).start()
    try:
        with Client(restored.endpoint, timeout=TIMEOUT_S) as host:
            assert host.maintenance.hash_kv().hash == arm_hash
            assert stored(host) == VALUES
    finally:
        restored.stop()


def test_a_member_of_the_host_joins_by_snapshot_and_either_can_lead(machine: Machine, tmp_path: Path) -> None:
    peer_url = f"http://127.0.0.1:{machine.host_port}"
    peers = f"default={machine.peer_url},host={peer_url}"
    flags = ("--name=host", f"--initial-cluster={peers}", "--initial-cluster-state=existing", *SLOW_ELECTIONS)
    joining = Server(RAFTKV, tmp_path, flags)
    joining.peer_url = peer_url
    joining.skips_search = False  # which would make it a founder
    with ExitStack() as stack:
        stack.callback(joining.stop)
        arm = stack.enter_context(machine.serve("/data/member"))
        write(arm)
        added = arm.members.add(peer_url)
        host = stack.enter_context(Client(joining.start(TIMEOUT_S).endpoint, timeout=TIMEOUT_S))
        write(host)
        joining.wait_logged("installed snapshot")

        arm.maintenance.move_leader(added.id)
        write(arm)
        assert stored(arm) == stored(host) == VALUES
        assert arm.maintenance.hash_kv().hash == host.maintenance.hash_kv().hash
        assert "hash mismatch" not in machine.member_log() + joining.log_text()


def test_a_member_with_tls_starts_on_an_imitated_apple_m4(machine: Machine) -> None:
    source = Path(__file__).with_name("apple_m4.c")
    subprocess.run(["aarch64-linux-gnu-gcc", "-shared", "-fPIC", "-o", machine.share / "m4.so", source], check=True)
    url = machine.peer_url.replace("http:", "https:")
    flags = (f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}", f"--initial-cluster=default={url}")
    with machine.serve("/data/member", "--peer-auto-tls", *flags, variables="LD_PRELOAD=/share/m4.so") as client:
        client.put("key", "value")
    maps = machine.run("cat /proc/$(cat /tmp/pid)/maps")
    assert "/share/m4.so" in maps
    assert "/site/cryptography/" in maps

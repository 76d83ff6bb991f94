"""`raftkv quota`, and quotas as clients, operators and Prometheus see them."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client, Code, Op, PermissionDenied, Refused
from tests.contract.gateway import Gateway, b64
from tests.support.cli import Run, run_cli
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server
from tests.support.quotas import quotas_of, remove_quota, set_quota


def metrics_of(member: Server) -> str:
    return Gateway(member).request("/metrics", method="GET")[2].decode()


@pytest.fixture
def client(member: Server) -> Iterator[Client]:
    with Client(member.endpoint, timeout=PATIENCE_S) as made:
        yield made
        for each in quotas_of(made):
            remove_quota(made, each.prefix)
        made.delete(prefix="t/")


def test_set_list_and_remove(run: Run, client: Client) -> None:
    client.put("t/1", "hello")
    done = run("quota", "set", "t/", "--bytes", "1KiB", "--keys", "1")
    assert (done.returncode, done.stdout) == (0, b"Quota of t/: 8 B of 1.0 kB and 1 of 1 keys in use\n")
    assert run("quota", "list").stdout == b"8, 1024, 1, 1, t/\n"
    assert b'quota exceeded: prefix "t/" would hold 2 keys, and its limit is 1;' in run("put", "t/2", "v").stderr
    assert b"already above" in run("quota", "set", "t/", "--bytes=4").stderr
    listed = json.loads(run("quota", "list", "-o", "json").stdout)["quotas"]
    assert listed == [{"prefix": "t/", "max_bytes": 4, "max_keys": 0, "used_bytes": 8, "used_keys": 1}]
    assert run("quota", "remove", "t/").stdout == b"Quota of t/ removed\n"
    again = run("quota", "remove", "t/")
    assert again.returncode == 1
    assert b"this prefix has no quota" in again.stderr
    client.put("t/2", "v")


def test_set_warns_if_kubernetes_could_not_delete(run: Run, client: Client) -> None:
    client.put("t/1", bytes(300_000))
    assert b"Kubernetes" in run("quota", "set", "t/", "--bytes=100000").stderr
    assert b"Kubernetes" not in run("quota", "set", "t/", "--bytes=200000").stderr
    client.put("t/1", bytes(301_000))


@pytest.mark.parametrize(
    ("words", "code", "error"),
    [
        (("t/",), 128, b"needs a limit"),
        (("--keys=1",), 128, b"expected one argument"),
        (("t/", "--bytes=1GB"), 4, b"write 1GiB or 1000000000"),
        (("t/", "--keys=0"), 4, b"leave the flag out"),
        (("t/", f"--keys={1 << 63}"), 4, b"between 1 and"),
        (("", "--keys=1"), 1, b"1 to 256 bytes"),
        (("t" * 257, "--keys=1"), 1, b"1 to 256 bytes"),
    ],
)
def test_bad_arguments_change_nothing(
    run: Run, client: Client, words: tuple[str, ...], code: int, error: bytes
) -> None:
    done = run("quota", "set", *words)
    assert done.returncode == code
    assert error in done.stderr
    assert quotas_of(client) == []


def test_a_rejection_is_final_and_affects_nothing_else(client: Client, member: Server) -> None:
    lease = client.leases.grant(600).id
    client.put("t/full/1", "v", lease=lease)
    set_quota(client, b"t/full/", max_keys=1)
    with pytest.raises(Refused, match="quota exceeded") as rejected:
        client.txn().then(Op.put("t/other", "v"), Op.put("t/full/2", "v")).commit()
    assert rejected.value.code is Code.RESOURCE_EXHAUSTED
    assert 'raftkv_prefix_quota_rejections_total{prefix="t/full/"} 1\n' in metrics_of(member), "it was sent once"
    assert client.count(prefix="t/") == 1
    gateway = Gateway(member)
    assert gateway.rejected("lock/lock", {"name": b64(b"t/full/lock"), "lease": str(lease)})[:2] == (429, 8)
    assert "alarms" not in gateway("maintenance/alarm")
    client.put("t/other", "v")
    client.leases.revoke(lease)
    client.put("t/full/2", "v")


def test_the_gateway_serves_quotas(client: Client, member: Server) -> None:
    gateway, prefix = Gateway(member), b64(b"t/")
    for limits in ({}, {"max_keys": "-1", "max_bytes": "1"}):
        assert gateway.rejected("quota/set", {"prefix": prefix, **limits})[0] == 400
    gateway("quota/set", {"prefix": prefix, "max_bytes": "3"})
    assert gateway("quota/list")["quotas"] == [{"prefix": prefix, "max_bytes": "3"}]
    assert gateway.rejected("kv/put", {"key": b64(b"t/12")})[:2] == (429, 8)
    gateway("quota/remove", {"prefix": prefix})
    assert quotas_of(client) == []


def test_usage_is_shown_with_the_prefix_as_inert_text(run: Run, client: Client, member: Server) -> None:
    prefix, shown = b't/\x1b[2J\n"\xff\\', r't/\x1b[2J\x0a"\xff\\'
    set_quota(client, prefix, max_keys=1)
    client.put(prefix, "v")
    with pytest.raises(Refused) as rejected:
        client.put(prefix + b"2", "v")
    assert shown in rejected.value.text
    assert "\x1b" not in metrics_of(member)
    assert f"Quota of {shown}: " in run("du", "t/").stderr.decode()
    assert json.loads(run("du", "-o", "json").stdout)["quotas"][0]["used_keys"] == 1
    assert "quotas" not in json.loads(run("du", "u/", "-o", "json").stdout)
    status = run("status")
    assert status.returncode == 6
    assert f"The prefix {shown} uses 100% of its quota" in status.stdout.decode()
    assert status.stdout.decode().splitlines()[-1].split() == [shown, "100%", "11", "B", "-", "1", "1"]
    assert json.loads(run("status", "-o", "json").stdout)["quotas"][0]["prefix"] == shown
    for_console = Gateway(member)("inspect/cluster")["quotas"]
    assert for_console == [{"prefix": shown, "max_keys": "1", "used_bytes": "11", "used_keys": "1"}]


def test_prefixes_that_look_alike_have_their_own_series(client: Client, member: Server) -> None:
    """Prometheus would drop duplicates."""
    for prefix in (b"t/\x85", "t/\x85".encode(), rb"t/\x85"):
        set_quota(client, prefix, max_keys=1)
    lines = metrics_of(member).splitlines()
    assert len({line for line in lines if line.startswith("raftkv_prefix_quota_max_keys")}) == 3


@pytest.mark.slow
def test_defragmentation_and_restore_keep_quotas(run: Run, client: Client, member: Server, tmp_path: Path) -> None:
    set_quota(client, b"t/", max_keys=1)
    client.put("t/1", "v")
    before = quotas_of(client)
    assert run("defrag").returncode == 0
    assert quotas_of(client) == before
    warning = b"the snapshot lacks 1 prefix quota"
    assert warning in run("snapshot", "save", str(tmp_path / "etcd.db"), "--format=etcd").stderr
    member.wait_logged("omits the prefix quotas")
    assert warning not in run("snapshot", "save", str(tmp_path / "own.db")).stderr

    restored = Server(RAFTKV, tmp_path)
    identity = [each for each in restored.command() if each.startswith(("--name", "--data-dir", "--initial-"))]
    flags = [each for each in identity if not each.startswith("--initial-cluster-state")]
    done = run("snapshot", "restore", str(tmp_path / "own.db"), "--bump-revision=100", "--mark-compacted", *flags)
    assert done.returncode == 0, done.stderr
    restored.start()
    try:
        with Client(restored.endpoint, timeout=PATIENCE_S) as other:
            assert quotas_of(other) == before
            with pytest.raises(Refused, match="quota exceeded"):
                other.put("t/2", "v")
        restored.terminate()
        offline = (str(tmp_path / "offline.db"), "--format=etcd", f"--data-dir={restored.data_dir}")
        assert warning in run("snapshot", "save", *offline).stderr
    finally:
        restored.stop()


@pytest.mark.slow
def test_only_root_manages_quotas_and_changes_are_audited(tmp_path: Path) -> None:
    audit_log = tmp_path / "audit.log"
    server = Server(RAFTKV, tmp_path, ("--bcrypt-cost=4", f"--audit-log={audit_log}")).start()

    def as_root(*argv: str) -> subprocess.CompletedProcess[bytes]:
        return run_cli((*argv, "--user=root:pass", f"--endpoints={server.endpoint}"))

    try:
        gateway = Gateway(server)
        for name in ("root", "tenant"):
            gateway("auth/user/add", {"name": name, "password": "pass"})
        gateway("auth/user/grant", {"user": "root", "role": "root"})
        gateway("auth/enable")
        assert as_root("quota", "set", "t/", "--keys=7").returncode == 0
        with Client(server.endpoint, user="tenant", password="pass", timeout=PATIENCE_S) as tenant:
            for call in (quotas_of, lambda c: set_quota(c, b"t/", max_keys=9), lambda c: remove_quota(c, b"t/")):
                with pytest.raises(PermissionDenied):
                    call(tenant)
        assert as_root("quota", "list").stdout == b"0, 0, 0, 7, t/\n"
        assert as_root("quota", "remove", "t/").returncode == 0
    finally:
        server.stop()
    records = [json.loads(line) for line in audit_log.read_text().splitlines() if "Quota" in line]
    by_root = [each["request"] for each in records if each["user"] == "root"]
    assert by_root == [{"prefix": "t/", "max_keys": 7}, {"prefix": "t/"}]

"""--initial-root-password-file with real members. tests/sim/test_initial_root.py has the crashes and races."""

import json
import re
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Final
from urllib.request import urlopen

import grpc
import pytest

from raftkv.client import Client, EtcdError
from raftkv.pb import rpc_pb2
from raftkv.system.launcher.ports import HOST, free_port
from tests.cluster.conftest import NewCluster
from tests.cluster.test_starting import start_until_open
from tests.e2e.metrics.scrape_support import scrape
from tests.support.backup_service import Backup
from tests.support.cli import run_cli
from tests.support.cluster import Member, like_etcd
from tests.support.endpoints import is_open, open_channel
from tests.support.grpc_calls import Calls
from tests.support.old_releases import Releases
from tests.support.processes import START_S, Program, Server
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.beyond_etcd("etcd has no --initial-root-password-file")]

PASSWORD: Final = "correct hörse"
NO_USER: Final = "user name is empty"
IS_OFF: Final = "--initial-root-password-file is set, but authentication is off"
UNENFORCED: Final = "raftkv_root_password_unenforced"
RELEASE_WITHOUT_FLAG: Final = "0.5.0"


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "password"
    path.write_text(f"{PASSWORD}\n")
    return path


@pytest.fixture
def flag(file: Path) -> str:
    return f"--initial-root-password-file={file}"


def start(*members: Member) -> None:
    for each in members:
        each.spawn()
    for each in members:
        Server.wait_serving(each)  # a Member would ask for its id without a login


def root(member: Member, password: str = PASSWORD) -> Client:
    return Client(member.endpoint, user="root", password=password, timeout=START_S)


def assert_secure(member: Member, password: str = PASSWORD) -> None:
    with Client(member.endpoint) as anonymous, pytest.raises(EtcdError, match=NO_USER):
        anonymous.get("k", serializable=True)
    with root(member, password) as client:
        assert client.auth.roles_of("root") == ("root",)
    assert IS_OFF not in member.wait_logged("ready to serve client requests")


def assert_open(member: Member) -> None:
    with Client(member.endpoint) as anonymous:
        assert not anonymous.auth.is_enabled()
    member.wait_logged(IS_OFF)


def status(member: Member, *flags: str) -> tuple[int, list[dict[str, str]]]:
    done = run_cli(["status", "-o", "json", f"--endpoints={member.endpoint}", *flags])
    return done.returncode, json.loads(done.stdout)["findings"]


def assert_reported(member: Member, setting: str) -> str:
    """Returns the remedy."""
    code, [finding] = status(member)
    assert (code, finding["text"]) == (6, f"Authentication is off, although {setting} is set on m0.")
    assert scrape(member.client_port).value(UNENFORCED) == 1
    for probe in ("livez", "readyz", "health"):
        urlopen(f"{member.client_url}/{probe}", timeout=START_S).close()
    return finding["remedy"]


def assert_not_reported(member: Member, *flags: str) -> None:
    assert status(member, *flags) == (0, [])
    assert scrape(member.client_port).value(UNENFORCED) == 0


def restore_flags(member: Member) -> list[str]:
    return [
        f"--name={member.name}",
        f"--data-dir={member.data_dir}",
        f"--initial-cluster={member.initial_cluster}",
        f"--initial-advertise-peer-urls={member.peer_url}",
    ]


@pytest.mark.parametrize("server", ["native", "grpcio"])
def test_grpc_calls_that_wait_for_the_start_need_a_login(new_cluster: NewCluster, flag: str, server: str) -> None:
    first, second = new_cluster(2, flag, f"--rpc-server={server}").members
    start_until_open(first)
    with open_channel(first.endpoint, ()) as channel:
        calls = Calls(channel)
        create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k"))
        watch = calls.Watch.Watch(iter([create]), timeout=START_S)
        waiting = [
            calls.KV.Put.future(rpc_pb2.PutRequest(key=b"k"), timeout=START_S),
            calls.KV.Range.future(rpc_pb2.RangeRequest(key=b"k", serializable=True), timeout=START_S),
            calls.Auth.UserAdd.future(rpc_pb2.AuthUserAddRequest(name="root", password="mine"), timeout=START_S),
            calls.Maintenance.Snapshot(rpc_pb2.SnapshotRequest(), timeout=START_S),
            channel.unary_unary("/raftkvpb.Inspect/Children").future(b"", timeout=START_S),
        ]
        start(second)
        for call in waiting:
            with pytest.raises(grpc.RpcError, match=NO_USER):
                call.result()
        assert next(watch).canceled
    assert_secure(first)
    assert_secure(second)


def test_http_calls_that_wait_for_the_start_need_a_login(new_cluster: NewCluster, flag: str) -> None:
    first, second = new_cluster(2, flag).members
    start_until_open(first)
    with ExitStack() as stack:

        def post(path: str, headers: dict[str, str]) -> HTTPConnection:
            connection = stack.enter_context(closing(HTTPConnection(first.endpoint, timeout=START_S)))
            connection.request("POST", path, '{"key": "aw=="}', headers)
            return connection

        assert post("/v3/kv/range", {"X-Raftkv-Client": "console"}).getresponse().status == 503
        waiting = [post(f"/v3/{path}", {}) for path in ("kv/put", "kv/range", "maintenance/snapshot")]
        start(second)
        for connection in waiting:
            assert NO_USER in connection.getresponse().read().decode()


def test_probes_work_and_nothing_shows_the_password(new_cluster: NewCluster, flag: str) -> None:
    (member,) = new_cluster(1, flag, "--log-level=debug").members
    start(member)
    assert_secure(member)
    shown = [run_cli(["serve", flag, "--print-config"]).stdout]
    for path in ("livez", "readyz", "health", "metrics", "debug/vars", "raftkv/member"):
        with urlopen(f"{member.client_url}/{path}", timeout=START_S) as page:
            shown.append(page.read())
    member.kill9()
    assert not any(PASSWORD.encode() in each for each in shown)
    files = [member.log_path, *member.data_dir.rglob("*.wal")]
    assert not any(PASSWORD.encode() in each.read_bytes() for each in files)


def test_it_acts_once(new_cluster: NewCluster, flag: str, file: Path) -> None:
    (member,) = new_cluster(1, flag).members
    start(member)
    with root(member) as client:
        client.auth.change_password("root", "changed")
    file.write_text("edited")
    member.kill9()
    member.once = ("--force-new-cluster",)
    start(member)
    assert_secure(member, "changed")

    file.unlink()
    member.kill9()
    start(member)
    assert_secure(member, "changed")

    with root(member, "changed") as client:
        client.auth.disable()
    file.write_text("again")
    member.kill9()
    start(member)
    assert_open(member)


def test_a_missing_file_stops_the_first_start(new_cluster: NewCluster, flag: str, file: Path) -> None:
    (member,) = new_cluster(1, flag).members
    file.unlink()
    member.spawn()
    assert member.wait_exit() != 0
    assert f"{file}: No such file" in member.log_text()
    assert not member.data_dir.exists()


def test_an_interrupted_first_start_still_needs_the_file(new_cluster: NewCluster, flag: str, file: Path) -> None:
    first, second = new_cluster(2).members
    first.once = (flag,)
    like_etcd(first)
    first.spawn()
    first.wait_logged("initialized data directory", START_S)
    first.kill9()
    file.unlink()
    first.once = (flag,)
    first.spawn()
    second.spawn()
    assert first.wait_exit(START_S) != 0
    assert f"{file}: No such file" in first.log_text()

    file.write_text(PASSWORD)
    first.once = (flag,)
    start(first)
    assert_secure(first)


def test_late_and_replaced_members_keep_the_password(new_cluster: NewCluster, flag: str, file: Path) -> None:
    first, second, late = new_cluster(3, flag).members
    like_etcd(first, second)
    start(first, second)
    file.write_text("other")
    start(late)
    assert_secure(late)
    late.kill9()
    late.wipe()
    file.unlink()
    late.state = "existing"
    start(late)
    assert_secure(late)


@pytest.mark.parametrize("how", ["restart", "force", "restore"])
def test_an_existing_cluster_stays_open(new_cluster: NewCluster, flag: str, tmp_path: Path, how: str) -> None:
    """Even one without any key."""
    (member,) = new_cluster(1).start().members
    snapshot = str(tmp_path / "snapshot")
    with Client(member.endpoint) as client:
        client.maintenance.snapshot(snapshot, own_format=True)
    member.kill9()
    if how == "restore":
        member.wipe()
        assert run_cli(["snapshot", "restore", snapshot, *restore_flags(member)]).returncode == 0
    member.once = (flag, f"--force-new-cluster={how == 'force'}")
    start(member)
    assert_open(member)
    assert_reported(member, "--initial-root-password-file")


@pytest.mark.parametrize("variable", ["ETCD_INITIAL_ROOT_PASSWORD_FILE", "RAFTKV_ROOT_PASSWORD"])
def test_an_open_member_is_reported_until_either_advice_is_followed(new_cluster: NewCluster, variable: str) -> None:
    (member,) = new_cluster(1).start().members
    plain = member.program

    def restart(value: str) -> None:
        member.kill9()
        member.program = Program("raftkv", ("env", f"{variable}={value}", *plain.command))
        start(member)

    restart("hunter2")
    add, change, enable = re.findall(r"`\S*raftkv (.*?)`", assert_reported(member, variable))
    assert run_cli([*add.split(), "--interactive=false"], b"first").returncode == 0
    assert run_cli([*change.split(), "--interactive=false"], b"second").returncode == 0
    assert run_cli(enable.split()).returncode == 0
    assert_not_reported(member, "--user=root:second")

    with root(member, "second") as client:
        client.auth.disable()
    assert_reported(member, variable)
    restart("")
    assert_not_reported(member)


def test_a_member_that_has_not_caught_up_is_not_reported(new_cluster: NewCluster, flag: str) -> None:
    """Its own data says that authentication is off. Without the others, it cannot learn more."""
    cluster = new_cluster(3).start()
    *others, behind = cluster.members
    cluster.let_lead(others[0])
    assert behind.terminate() == 0
    with Client(others[0].endpoint, timeout=START_S) as client:
        client.auth.add_user("root", PASSWORD)
        client.auth.grant_role("root", "root")
        client.auth.enable()
    for each in others:
        each.kill9()
    port = free_port()
    behind.once = (flag, f"--listen-metrics-urls=http://{HOST}:{port}")
    behind.spawn()
    wait_until("it serves metrics", lambda: is_open(f"{HOST}:{port}"), START_S)
    assert wait_until("it has read its data", lambda: scrape(port).samples.get(UNENFORCED)) == {(): 0}
    start(*others)
    Server.wait_serving(behind)
    assert_secure(behind)
    assert scrape(port).value(UNENFORCED) == 0


def test_a_point_in_time_restore_keeps_its_password(new_cluster: NewCluster, flag: str, tmp_path: Path) -> None:
    (member,) = new_cluster(1, flag).members
    start(member)
    (tmp_path / "backups").mkdir()
    service = Backup(str(tmp_path / "backups"), member.endpoint, tmp_path, {"ETCDCTL_USER": "backup:pass"})
    with root(member) as client:
        client.auth.add_user("backup", "pass")
        client.auth.grant_role("backup", "root")
        client.put("k", "in the snapshot")
    service.start()
    try:
        service.wait_for(2)
        with Client(member.endpoint, user="backup", password="pass") as client:
            client.auth.change_password("root", "changed")
            client.put("k", "in the log")
        service.wait_for(3)
    finally:
        service.kill()
    member.kill9()
    member.wipe()
    restored = service.run("restore", "--to=3", *restore_flags(member))
    assert restored.returncode == 0, restored.stderr
    start(member)
    assert_secure(member, "changed")


def test_converted_data_of_etcd_stays_open(
    new_cluster: NewCluster, flag: str, etcd_program: Program, subject_program: Program
) -> None:
    (member,) = new_cluster(1, program=etcd_program, failover=True).start().members
    with Client(member.endpoint) as client:
        client.put("k", "v")
    member.terminate()
    member.program = subject_program
    member.once = (flag, "--convert-etcd-data")
    start(member)
    assert_open(member)


def test_a_new_member_with_the_flag_stops_no_older_one(
    new_cluster: NewCluster, flag: str, releases: Releases, subject_program: Program
) -> None:
    cluster = new_cluster(1, program=releases(RELEASE_WITHOUT_FLAG)).start()
    added, _ = cluster.add("added", cluster.leader())
    added.program = subject_program
    added.once = (flag,)
    cluster.restart(added)
    assert_open(added)
    cluster.wait_same_hash()
    assert cluster.serving() == cluster.members


def test_an_older_founder_stops_instead_of_serving(new_cluster: NewCluster, flag: str, releases: Releases) -> None:
    first, second, older = new_cluster(3).members
    first.once = (flag,)
    like_etcd(first, second)
    start(first, second)
    older.program = releases(RELEASE_WITHOUT_FLAG)
    older.spawn()
    assert older.wait_exit(START_S) != 0
    assert "upgrade this raftkv" in older.log_text()
    assert_secure(second)

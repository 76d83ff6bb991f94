"""A root password in the settings of real members. tests/sim/test_initial_root.py has the crashes and races."""

import json
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Final
from urllib.request import urlopen

import grpc
import pytest

from bench.harness.ports import free_port
from raftkv.client import Client, EtcdError
from raftkv.pb import rpc_pb2
from raftkv.system.launcher.ports import HOST
from tests.cluster.conftest import NewCluster
from tests.cluster.test_starting import start_until_open
from tests.e2e.metrics.scrape_support import scrape
from tests.support.backup_service import Backup
from tests.support.children import children_of
from tests.support.cli import run_cli
from tests.support.cluster import Member, like_etcd
from tests.support.endpoints import WAITING, is_open, open_channel
from tests.support.grpc_calls import Calls
from tests.support.old_releases import PREVIOUS, Releases
from tests.support.processes import START_S, Program, Server
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.beyond_etcd("etcd has no --initial-root-password-file")]

PASSWORD: Final = "correct hörse"
NO_USER: Final = "user name is empty"
ENABLING: Final = "authentication is off, enabling it"
UNENFORCED: Final = "raftkv_root_password_unenforced"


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


def status(member: Member, *flags: str) -> tuple[int, list[dict[str, str]]]:
    done = run_cli(["status", "-o", "json", f"--endpoints={member.endpoint}", *flags])
    return done.returncode, json.loads(done.stdout)["findings"]


def with_variables(member: Member, **variables: str) -> None:
    assigned = (f"{name}={value}" for name, value in variables.items())
    member.program = Program("raftkv", ("env", *assigned, *member.program.command))


def restart(member: Member, *flags: str) -> None:
    member.kill9()
    member.once = flags
    start(member)


def kept(member: Member) -> bytes | None:
    with root(member) as client:
        found = client.get("k")
    return found and found.value


def assert_not_reported(member: Member, *flags: str) -> None:
    assert status(member, *flags) == (0, [])
    assert scrape(member.client_port).value(UNENFORCED) == 0


def assert_same_state(members: list[Member]) -> None:
    """The state hash covers the result of every request so far."""
    checks = {each: each.metric("raftkv_state_hash_checks_total") for each in members}

    def followers_have_compared() -> bool:
        with root(members[0]) as client:
            client.put("newer", "than the last comparison")
        return sum(each.metric("raftkv_state_hash_checks_total") > checks[each] for each in members) >= len(members) - 1

    wait_until("the followers compare their state hashes with the leader's", followers_have_compared, START_S)
    assert [each.metric("raftkv_state_hash_differences_total") for each in members] == [0] * len(members)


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
    with open_channel(first.endpoint, WAITING) as channel:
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


@pytest.mark.parametrize("variable", ["", "ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"])
def test_probes_work_and_nothing_shows_the_password(
    new_cluster: NewCluster, flag: str, file: Path, tmp_path: Path, variable: str
) -> None:
    variables = {variable: str(file) if variable.endswith("FILE") else PASSWORD} if variable else {}
    flags = [] if variable else [flag]
    (member,) = new_cluster(1, *flags, "--log-level=debug", f"--audit-log={tmp_path}/audit.log").members
    with_variables(member, **variables)
    start(member)
    assert_secure(member)
    printed = run_cli(["serve", *flags, "--print-config"], environ=variables)
    assert (printed.returncode, printed.stderr) == (0, b"")
    shown = [printed.stdout]
    for path in ("livez", "readyz", "health", "metrics", "debug/vars", "raftkv/member"):
        with urlopen(f"{member.client_url}/{path}", timeout=START_S) as page:
            shown.append(page.read())
    children = wait_until("the audit log has its process", lambda: children_of(member.pid), START_S)
    shown += [Path(f"/proc/{each}/environ").read_bytes() for each in children]
    member.kill9()
    assert not any(PASSWORD.encode() in each for each in shown)
    files = [member.log_path, tmp_path / "audit.log", *member.data_dir.rglob("*.wal")]
    assert not any(PASSWORD.encode() in each.read_bytes() for each in files)


def test_a_changed_password_and_its_tokens_stay(new_cluster: NewCluster, flag: str, file: Path) -> None:
    first, second, _ = members = new_cluster(3, flag).members
    start(*members)
    with root(first) as client:
        client.auth.change_password("root", "changed")
    with open_channel(second.endpoint, ()) as channel:
        calls = Calls(channel)
        login = rpc_pb2.AuthenticateRequest(name="root", password="changed")
        token = calls.Auth.Authenticate(login, timeout=START_S).token
        file.write_text("edited")
        restart(first)
        assert_secure(first, "changed")
        file.unlink()
        restart(first)
        assert_secure(first, "changed")
        assert ENABLING not in first.log_text()
        calls.Auth.UserList(rpc_pb2.AuthUserListRequest(), metadata=[("token", token)], timeout=START_S)


def test_auth_disable_lasts_until_a_start_and_says_so(new_cluster: NewCluster, flag: str) -> None:
    (member,) = new_cluster(1).members
    member.once = (flag,)
    start(member)
    login = f"--user=root:{PASSWORD}"
    assert_not_reported(member, login)
    disable = ["auth", "disable", f"--endpoints={member.endpoint}", login]
    assert b"this lasts until that member starts" in run_cli(disable).stderr
    member.wait_logged("lasts only until a member with a root password starts")
    code, [finding] = status(member)
    assert (code, scrape(member.client_port).value(UNENFORCED)) == (6, 1)
    assert "a root password is set on m0" in finding["text"]
    restart(member, flag)
    assert_secure(member)
    assert_not_reported(member, login)

    assert run_cli(disable).returncode == 0
    restart(member)
    assert_not_reported(member)
    with Client(member.endpoint) as anonymous:
        anonymous.put("k", "v")


@pytest.mark.parametrize("earlier", ["another password", "the role", "no password"])
def test_a_root_from_the_time_without_authentication_gets_the_password(
    new_cluster: NewCluster, flag: str, earlier: str
) -> None:
    (member,) = new_cluster(1).start().members
    with Client(member.endpoint) as client:
        client.auth.add_user("root", None if earlier == "no password" else "earlier")
        client.auth.add_user("admin", "own")
        client.auth.grant_role("admin", "root")
        if earlier == "the role":
            client.auth.add_role("root")
            client.auth.grant_role("root", "root")
    restart(member, flag, "--max-waiting-requests=1")
    assert_secure(member)
    with root(member, "earlier") as client, pytest.raises(EtcdError, match="authentication failed"):
        client.get("k")
    with Client(member.endpoint, user="admin", password="own") as client:
        assert client.auth.users() == ("admin", "root")
    assert "admin" in member.wait_logged("set root's password").partition("other_users_with_role_root")[2]


@pytest.mark.parametrize("content", [None, "\n"], ids=["missing", "empty"])
def test_an_unusable_file_stops_a_member_of_an_open_cluster(
    new_cluster: NewCluster, flag: str, file: Path, content: str | None
) -> None:
    (member,) = new_cluster(1).start().members
    member.kill9()
    file.unlink()
    if content is not None:
        file.write_text(content)
    member.once = (flag,)
    member.spawn()
    assert member.wait_exit(START_S) != 0
    assert f"cannot use root's password from flag --initial-root-password-file: {file}" in member.log_text()
    assert "ready to serve" not in member.log_text()
    assert run_cli(["serve", flag, f"--data-dir={member.data_dir}", "--print-config"]).returncode == 1

    file.write_text(PASSWORD)
    member.once = (flag,)
    start(member)
    assert_secure(member)


def test_a_member_without_a_quorum_serves_no_read_from_its_open_store(new_cluster: NewCluster, flag: str) -> None:
    cluster = new_cluster(3).start()
    first, second, _ = cluster.members
    cluster.kill9(*cluster.members)
    first.once = (flag,)
    start_until_open(first)
    with open_channel(first.endpoint, WAITING) as channel:
        read = Calls(channel).KV.Range.future(rpc_pb2.RangeRequest(key=b"k", serializable=True), timeout=2 * START_S)
        start(second)
        with pytest.raises(grpc.RpcError, match=NO_USER):
            read.result()
    assert kept(second) is None  # without the flag, it is open until it has caught up, for which this read waits
    assert_secure(second)


def test_a_member_that_was_down_during_auth_disable_enables_it(new_cluster: NewCluster, flag: str) -> None:
    """Its own data says that authentication is on."""
    behind, other, _ = members = new_cluster(3, flag).members
    start(*members)
    assert behind.terminate() == 0
    with root(other) as client:
        client.auth.change_password("root", "changed")
    with root(other, "changed") as client:
        client.auth.disable()
    start(behind)
    assert_secure(behind)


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
def test_an_open_cluster_gets_the_password(new_cluster: NewCluster, flag: str, tmp_path: Path, how: str) -> None:
    (member,) = new_cluster(1).start().members
    snapshot = str(tmp_path / "snapshot")
    with Client(member.endpoint) as client:
        client.put("k", "v")
        client.maintenance.snapshot(snapshot, own_format=True)
    member.kill9()
    if how == "restore":
        member.wipe()
        assert run_cli(["snapshot", "restore", snapshot, *restore_flags(member)]).returncode == 0
    member.once = (flag, f"--force-new-cluster={how == 'force'}")
    start(member)
    assert_secure(member)
    assert kept(member) == b"v"


def test_a_member_that_has_not_caught_up_changes_nothing(new_cluster: NewCluster, flag: str) -> None:
    """Its own data says that authentication is off. Without the others, it cannot learn more."""
    cluster = new_cluster(3).start()
    *others, behind = cluster.members
    cluster.let_lead(others[0])
    assert behind.terminate() == 0
    with Client(others[0].endpoint, timeout=START_S) as client:
        client.auth.add_user("root", "the cluster's own")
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
    assert_secure(behind, "the cluster's own")
    assert scrape(port).value(UNENFORCED) == 0


@pytest.mark.real_exec
def test_a_member_that_restarts_itself_for_a_repair_keeps_the_variable(new_cluster: NewCluster) -> None:
    first, *_ = members = new_cluster(3).members
    start(*members)
    first.client.put(b"k", b"1000 coins")
    with_variables(first, ETCD_ROOT_PASSWORD=PASSWORD)
    assert first.terminate() == 0
    start(first)
    with root(first) as client:
        client.auth.disable()
    first.rot(b"1000 coins", b"9000 coins")
    with open_channel(first.endpoint, ()) as channel, pytest.raises(grpc.RpcError):
        Calls(channel).KV.Range(rpc_pb2.RangeRequest(key=b"k"), timeout=START_S)
    wait_until("it has enabled authentication again", lambda: first.log_text().count(ENABLING) == 2, START_S)
    Server.wait_serving(first)
    assert_secure(first)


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


def test_converted_data_of_etcd_gets_the_password(
    new_cluster: NewCluster, flag: str, etcd_program: Program, subject_program: Program
) -> None:
    (member,) = new_cluster(1, program=etcd_program, failover=True).start().members
    with Client(member.endpoint) as client:
        client.put("k", "v")
    member.terminate()
    member.program = subject_program
    member.once = (flag, "--convert-etcd-data")
    start(member)
    assert_secure(member)
    assert kept(member) == b"v"


@pytest.mark.parametrize("upgraded_leads", [False, True])
def test_the_first_upgraded_member_closes_the_cluster(
    new_cluster: NewCluster, flag: str, releases: Releases, subject_program: Program, upgraded_leads: bool
) -> None:
    cluster = new_cluster(3, program=releases(PREVIOUS)).start()
    first, second, third = cluster.members
    with Client(first.endpoint, timeout=START_S) as client:
        client.put("k", "v")
        client.auth.add_user("root", "earlier")
    cluster.let_lead(first if upgraded_leads else second)
    if upgraded_leads:  # only its log has this entry when the others return
        second.kill9()
        with Client(first.endpoint, timeout=START_S) as client:
            client.put("k", "v")
        third.kill9()
    first.kill9()
    first.program, first.once = subject_program, (flag,)
    start(first, *([second] if upgraded_leads else []))
    if upgraded_leads:
        start(third)
    for each in cluster.members:
        assert kept(each) == b"v"
        assert_secure(each)
    assert_same_state(cluster.members)

    for each in (second, third):
        each.program = subject_program
        restart(each, flag)
        assert_secure(each)
        assert ENABLING not in each.log_text()
    assert_same_state(cluster.members)


def test_founders_of_two_releases_agree_on_one_password(new_cluster: NewCluster, flag: str, releases: Releases) -> None:
    members = new_cluster(3, flag).members
    members[0].program = releases(PREVIOUS)
    like_etcd(*members)
    start(*members)
    for each in members:
        assert_secure(each)
    assert_same_state(members)

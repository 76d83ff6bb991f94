"""Users, permissions and tokens in a cluster: a change made through one member applies on all members."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Any

import grpc
import pytest

from raftkv.pb import auth_pb2, rpc_pb2
from tests.support.auth_calls import AuthCalls, ChannelWithMetadata
from tests.support.cluster import Cluster, Member
from tests.support.elections import STABLE_LEADER
from tests.support.grpc_calls import Calls
from tests.support.member_client import TIMEOUT_S, Code, MemberClient, WatchStream, outcome, rejected, rejection_of
from tests.support.processes import Program
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

NewCluster = Callable[..., Cluster]

BOTH, READ = auth_pb2.Permission.READWRITE, auth_pb2.Permission.READ
DENIED = (Code.PERMISSION_DENIED, "etcdserver: permission denied")
INVALID_TOKEN = (Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
USER_EMPTY = (Code.INVALID_ARGUMENT, "etcdserver: user name is empty")
OLD_REVISION = (Code.INVALID_ARGUMENT, "etcdserver: revision of auth store is old")
AUTH_FAILED = (Code.INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password")
MEMBER_NOT_FOUND = (Code.NOT_FOUND, "etcdserver: member not found")

_CHEAP_HASHES = "--bcrypt-cost=4"
_KEPT_ENTRIES = 50


class UserClient(MemberClient):
    """A client of one member that sends a token."""

    def __init__(self, member: Member, token: str) -> None:
        super().__init__(member.endpoint)
        channel: Any = ChannelWithMetadata(self.channel, (("token", token),))
        self.calls = Calls(channel)


class AuthCluster:
    """A cluster with auth enabled and the user `alice`, who may read and write keys that start with k."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._clients: list[UserClient] = []
        setup = AuthCalls(cluster.members[0].client.calls)
        setup.add_user("root", "secret")
        setup.grant_role("root", "root")
        setup.add_user("alice", "pass")
        setup.add_role("keys")
        setup.permit("keys", BOTH, b"k", b"l")
        setup.grant_role("alice", "keys")
        setup.enable()

    def token(self, member: Member, name: str, password: str = "pass") -> str:
        """Log in at this member. Retries, because it may briefly have no leader after an election."""
        return wait_until(
            f"{name} logs in at {member.name}", lambda: AuthCalls(member.client.calls).token(name, password)
        )

    def client(self, member: Member, token: str) -> UserClient:
        self._clients.append(UserClient(member, token))
        return self._clients[-1]

    def on_all_members(self, token: str) -> list[UserClient]:
        return [self.client(member, token) for member in self.cluster.serving()]

    def root(self, member: Member | None = None) -> AuthCalls:
        at = member or self.cluster.serving()[0]
        return AuthCalls(self.client(at, self.token(at, "root", "secret")).calls)

    def leader(self) -> Member:
        """Like `Cluster.leader`, but with the token that Status requires."""
        root = {
            member.name: self.client(member, self.token(member, "root", "secret")) for member in self.cluster.serving()
        }

        def agreed() -> Member | None:
            leaders = {client.status().leader for client in root.values()}
            return next((member for member in self.cluster.serving() if {member.id} == leaders), None)

        return wait_until("all members agree on a leader", agreed)

    def followers(self) -> list[Member]:
        leader = self.leader()
        return [member for member in self.cluster.serving() if member is not leader]

    def close(self) -> None:
        for each in self._clients:
            each.close()


@pytest.fixture
def enable_auth(request: pytest.FixtureRequest) -> Callable[[Cluster], AuthCluster]:
    def make(cluster: Cluster) -> AuthCluster:
        secured = AuthCluster(cluster)
        request.addfinalizer(secured.close)
        return secured

    return make


@pytest.fixture
def secured(new_cluster: NewCluster, enable_auth: Callable[[Cluster], AuthCluster]) -> AuthCluster:
    return enable_auth(new_cluster(3, _CHEAP_HASHES).start())


@pytest.fixture(scope="module")
def shared(subject_program: Program, tmp_path_factory: pytest.TempPathFactory) -> Iterator[AuthCluster]:
    """For tests that leave all members running, auth enabled, and alice's password and permissions unchanged."""
    cluster = Cluster(subject_program, tmp_path_factory.mktemp("cluster"), 3, (STABLE_LEADER, _CHEAP_HASHES))
    try:
        with closing(AuthCluster(cluster.start())) as secured:
            yield secured
    finally:
        cluster.discard()


# --- changes apply on every member ------------------------------------------------------------------------------------


@pytest.mark.beyond_etcd("3.5.1 has a different error text for an old auth revision")
def test_permission_change_applies_on_every_member(shared: AuthCluster) -> None:
    """AU-76: from the very next request, whichever members get the change and the request."""
    members = shared.cluster.members
    alice = shared.on_all_members(shared.token(members[0], "alice"))
    roots = [shared.root(member) for member in members]
    for number in range(18):
        root, (one, other) = roots[number % 3], (alice[(number + 1) % 3], alice[(number + 2) % 3])
        txn = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"x"))])
        root.permit("keys", BOTH, b"x")
        if number % 2:
            _retry_old_revision(lambda one=one: one.put(b"x"))
        one.range(b"x")
        other.txn(txn)
        root.forbid("keys", b"x")
        if number % 2:
            with rejected(DENIED):
                _retry_old_revision(lambda other=other: other.put(b"x"))
        with rejected(DENIED):
            one.range(b"x")
        with rejected(DENIED):
            other.txn(txn)


def _retry_old_revision(call: Callable[[], Any]) -> Any:
    """Retry, as the Go client does, if the member had not yet applied a permission change (ER-06)."""
    while True:
        try:
            return call()
        except grpc.RpcError as rejection:
            if rejection_of(rejection) != OLD_REVISION:
                raise


def test_auth_is_enabled_and_disabled_on_all_members(shared: AuthCluster) -> None:
    """AU-10, AU-11: a write goes through the Raft log, and a read waits for all earlier acknowledged changes."""
    members = shared.cluster.members
    for number in range(3):
        one, other, another = (members[(number + each) % 3] for each in range(3))
        shared.root(one).disable()
        other.client.put(b"free")
        assert another.client.value(b"free") == b"v"
        AuthCalls(other.client.calls).enable()
        with rejected(USER_EMPTY):
            another.client.put(b"free")
        with rejected(USER_EMPTY):
            one.client.range(b"free")


def test_token_from_one_member_is_valid_on_all(shared: AuthCluster) -> None:
    """AU-43, AU-44: immediately, even where the login is not yet applied, and even for serializable reads."""
    members = shared.cluster.members
    for number in range(15):
        clients = shared.on_all_members(shared.token(members[number % 3], "alice"))
        with ThreadPoolExecutor(3) as pool:
            for response in pool.map(lambda client: client.range(b"k", serializable=True), clients):
                assert response.header.member_id
        clients[(number + 1) % 3].put(b"k")
        for client in clients:
            client.close()


def test_old_password_is_rejected_on_every_member(shared: AuthCluster) -> None:
    """AU-22, AU-41: a member checks a password only after a linearizable read."""
    members = shared.cluster.members
    shared.root().add_user("bob", "pass0")
    for number in range(9):
        one, other = members[number % 3], members[(number + 1) % 3]
        shared.root(one).change_password("bob", f"pass{number + 1}")
        with rejected(AUTH_FAILED):
            AuthCalls(other.client.calls).token("bob", f"pass{number}")
        AuthCalls(other.client.calls).token("bob", f"pass{number + 1}")


@pytest.mark.beyond_etcd("3.5.1 lacks these checks")
def test_follower_checks_permissions_before_forwarding(shared: AuthCluster) -> None:
    """L-28, L-33, AU-73, MT-60: the leader does not learn who the user is."""
    follower, leader = shared.followers()[0], shared.leader()
    root = shared.client(leader, shared.token(leader, "root", "secret"))
    mine, foreign = root.grant(1000), root.grant(1000)
    root.put(b"k", lease=mine)
    root.put(b"z", lease=foreign)
    alice = shared.client(follower, shared.token(follower, "alice"))
    alice.range(b"k")  # wait until the follower has applied the puts
    assert alice.keep_alive(mine).TTL == 1000
    assert list(alice.time_to_live(mine, keys=True).keys) == [b"k"]
    assert alice.time_to_live(foreign).grantedTTL == 1000
    for attempt in (lambda: alice.keep_alive(foreign), lambda: alice.time_to_live(foreign, keys=True)):
        with rejected(DENIED):
            attempt()
    for attempt, client in (
        (lambda client: client.promote_member(12345), alice),
        (lambda client: client.remove_member(12345), alice),
        (lambda client: client.add_member("http://127.0.0.1:1"), alice),
        (lambda client: client.move_leader(follower.id), alice),
    ):
        with rejected(DENIED):
            attempt(client)
        with rejected(USER_EMPTY):
            attempt(follower.client)
    for attempt in (lambda: follower.client.keep_alive(mine), lambda: follower.client.time_to_live(mine)):
        with rejected(USER_EMPTY):
            attempt()
    there = shared.client(follower, shared.token(follower, "root", "secret"))
    with rejected(MEMBER_NOT_FOUND):
        there.promote_member(12345)
    assert there.keep_alive(foreign).TTL == 1000


# --- restarts, snapshots and new members ------------------------------------------------------------------------------


def test_restart_invalidates_tokens_only_on_that_member(secured: AuthCluster) -> None:
    """AU-02, AU-43: a new token is valid on all members again."""
    cluster = secured.cluster
    member = secured.followers()[0]
    others = cluster.others(member)
    token = secured.token(others[0], "alice")
    alice = secured.on_all_members(token)
    for each in alice:
        each.put(b"k")
    member.terminate()
    for each in cluster.serving():
        secured.client(each, token).put(b"k")
    member.spawn()
    member.wait_serving()
    with rejected(INVALID_TOKEN):
        secured.client(member, token).range(b"k")
    for each in others:
        secured.client(each, token).range(b"k")
    with rejected(USER_EMPTY):
        member.client.put(b"k")
    for client in secured.on_all_members(secured.token(member, "alice")):
        client.put(b"k")
        with rejected(DENIED):
            client.put(b"x")
    assert secured.root(member).permissions("keys") == [(BOTH, b"k", b"l")]


@pytest.mark.crash
def test_tokens_and_lease_expiry_survive_a_leader_failure(
    failover_cluster: Cluster, enable_auth: Callable[[Cluster], AuthCluster]
) -> None:
    """AU-43, AU-77: every member has the tokens, and revoking an expired lease needs no permission."""
    secured = enable_auth(failover_cluster)
    leader = secured.leader()
    token = secured.token(leader, "alice")
    leader.kill9()
    secured.leader()
    for client in secured.on_all_members(token):
        wait_until("a write succeeds", partial(client.put, b"k"))
        assert wait_until("a write is rejected", partial(_denial, client)) == DENIED
    wait_until("a leased key is written", lambda: client.put(b"k", lease=client.grant(2)))
    wait_until("the key has expired", lambda: client.value(b"k") is None)


def _denial(client: MemberClient) -> object:
    """The outcome of a forbidden put, or None if an election interrupted it."""
    result = outcome(lambda: client.put(b"x"))
    return None if isinstance(result, tuple) and result[0] is Code.UNAVAILABLE else result


@pytest.mark.crash
def test_auth_survives_a_restart_of_all_members(secured: AuthCluster) -> None:
    """AU-02."""
    cluster = secured.cluster
    before = secured.root().revision()
    cluster.kill9(*cluster.members)
    for member in cluster.members:
        member.spawn()
    for member in cluster.members:
        member.wait_serving()
    secured.leader()
    for member in cluster.members:
        with rejected(USER_EMPTY):
            member.client.put(b"k")
        alice = secured.client(member, secured.token(member, "alice"))
        alice.put(b"k")
        with rejected(DENIED):
            alice.put(b"x")
        assert secured.root(member).revision() == before
        assert secured.root(member).users() == ["alice", "root"]


def _write_entries(client: MemberClient, count: int) -> None:
    for number in range(count):
        client.put(b"k/%05d" % number)


@pytest.fixture
def short_logs(new_cluster: NewCluster, enable_auth: Callable[[Cluster], AuthCluster]) -> AuthCluster:
    """Members that keep few log entries for lagging followers."""
    flags = (_CHEAP_HASHES, "--snapshot-count=100", f"--snapshot-catchup-entries={_KEPT_ENTRIES}")
    return enable_auth(new_cluster(3, *flags).start())


def _change_auth_and_write(secured: AuthCluster, root: AuthCalls, entries: int) -> None:
    """Change users and permissions, then write more entries than the Raft log keeps."""
    root.add_user("carol", "pass")
    root.grant_role("carol", "keys")
    root.delete_user("alice")
    root.permit("keys", READ, b"y")
    member = secured.leader()
    _write_entries(secured.client(member, secured.token(member, "carol")), entries)


def _check_changed(secured: AuthCluster, member: Member) -> None:
    """Check the member's local auth state."""
    carol = secured.client(member, secured.token(member, "carol"))
    assert carol.range(b"k/00399", serializable=True).count == 1
    carol.range(b"y", serializable=True)
    with rejected(DENIED):
        carol.range(b"x", serializable=True)
    with rejected(AUTH_FAILED):
        AuthCalls(member.client.calls).token("alice", "pass")
    root = secured.root(member)
    assert root.users() == ["carol", "root"]
    assert root.permissions("keys") == [(BOTH, b"k", b"l"), (READ, b"y", b"")]
    assert root.revision() == secured.root(secured.cluster.others(member)[0]).revision()


@pytest.mark.crash
@pytest.mark.beyond_etcd("etcd 3.5.1 has no flag for the number of log entries to keep")
def test_snapshot_carries_auth_state_and_invalidates_tokens_of_deleted_users(short_logs: AuthCluster) -> None:
    """AU-02, AU-21, RF-45: the paused member never sees the entries that made these changes."""
    secured = short_logs
    away = secured.followers()[0]
    others = secured.cluster.others(away)
    token = secured.token(others[0], "alice")
    alice = secured.client(away, token)
    with WatchStream(alice, b"k", b"l") as watch:
        watch.wait_created()
        root = secured.root(others[0])
        away.pause()
        _change_auth_and_write(secured, root, 1500)  # its socket buffers hold hundreds of entries
        away.resume()
        away.wait_logged("installed snapshot from leader")
        assert (watch.wait_end(), watch.events()) == (DENIED, [])  # W-25
    with rejected(INVALID_TOKEN):
        alice.range(b"k", serializable=True)
    _check_changed(secured, away)


@pytest.mark.beyond_etcd("3.5.1 serves Status without a token")
def test_learner_checks_read_permissions(secured: AuthCluster) -> None:
    """G-30: with a token from another member, because a learner issues none."""
    cluster = secured.cluster
    via = secured.leader()
    root = secured.client(via, secured.token(via, "root", "secret"))
    member = cluster.new_member("learner")
    response = wait_until("the learner is added", lambda: root.add_member(member.peer_url, learner=True))
    cluster.admit(member, response)
    member.spawn()
    wait_until("the learner serves", lambda: outcome(member.client.status) == USER_EMPTY)
    # Tokens are not stored, so it knows none from before it joined (AU-43).
    token = secured.token(via, "alice")
    alice = secured.client(member, token)
    secured.client(via, token).put(b"k")
    wait_until("the learner has the key", lambda: alice.value(b"k", serializable=True) == b"v")
    with rejected(DENIED):
        alice.range(b"x", serializable=True)
    with rejected(USER_EMPTY):
        member.client.range(b"k", serializable=True)
    with rejected(USER_EMPTY):
        member.client.status()
    assert alice.status().isLearner
    not_for_learners = (Code.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner")
    with rejected(not_for_learners, (Code.UNAVAILABLE, not_for_learners[1])):
        AuthCalls(member.client.calls).token("alice", "pass")


# --- signed tokens ----------------------------------------------------------------------------------------------------


@pytest.mark.beyond_etcd("3.5.1 has a different error text for an old auth revision")
def test_signed_tokens_are_valid_on_all_members(
    new_cluster: NewCluster, enable_auth: Callable[[Cluster], AuthCluster], tmp_path_factory: pytest.TempPathFactory
) -> None:
    """AU-45, AU-46: also after a restart, until users or permissions change."""
    secret = tmp_path_factory.mktemp("keys") / "secret"
    secret.write_bytes(b"a secret of more than thirty-two bytes")
    flags = (_CHEAP_HASHES, f"--auth-token=jwt,priv-key={secret},sign-method=HS256")
    secured = enable_auth(new_cluster(3, *flags).start())
    members = secured.cluster.members
    token = secured.token(members[0], "alice")
    for client in secured.on_all_members(token):
        client.put(b"k")
        assert client.value(b"k", serializable=True) == b"v"
    follower = secured.followers()[0]
    follower.terminate()
    follower.spawn()
    follower.wait_serving()
    secured.client(follower, token).put(b"k")
    secured.root(members[2]).add_role("any change")
    for client in secured.on_all_members(token):
        with rejected(OLD_REVISION):
            client.range(b"k", timeout_s=TIMEOUT_S)
    secured.client(members[2], secured.token(members[0], "alice")).put(b"k")

"""Clusters of real member processes, which tests can kill, pause, restart, add and remove.

Also checks that members agree on the leader, the member list and the hash of the data.
"""

from __future__ import annotations

import os
import shutil
import signal
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar
from urllib.request import urlopen

import grpc

from raftkv.pb import rpc_pb2
from raftkv.storage.backend.schema import SCHEMA_VERSION
from raftkv.system.launcher.command import MemberConfig, initial_cluster
from raftkv.system.launcher.process import tail
from tests.support.member_client import NOT_IN_SYNC, UNHEALTHY, MemberClient, Rejection, rejection_of
from tests.support.patience import PATIENCE_S
from tests.support.processes import START_S, Program, Server, ServerNotServingError
from tests.support.waiting import wait_until

T = TypeVar("T")

NEW, EXISTING = "new", "existing"
NOT_REPLACING: Final = "--replace-lost-member=false"
"""A majority founds a cluster, and a member that cannot join exits."""
ELECTION_S: Final = 1.0
"""The default election timeout of raftkv and etcd."""
REQUEST_S: Final = 5.0 + 2 * ELECTION_S
"""The time after which a member fails a request that cannot complete (G-50)."""

_AUTH_REQUIRED: Final = (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.UNAUTHENTICATED)
"""The codes with which a serving member rejects a request without a token."""
_STATUS_EXPIRES_S: Final = 1.0
_TAIL_LINES: Final = 30


class Member(Server):
    """One member process of a cluster. It keeps its ports and directory across restarts."""

    skips_search = False

    def __init__(
        self,
        program: Program,
        directory: Path,
        name: str,
        flags: Sequence[str] = (),
        data_dir: Path | None = None,
    ) -> None:
        super().__init__(program, directory, flags, data_dir)
        self.name = name
        self.initial_cluster: str = f"{name}={self.peer_url}"
        self.state = NEW
        self.once: tuple[str, ...] = ()
        """Flags for the next start only."""
        self._id = 0
        self._client: MemberClient | None = None

    def config(self) -> MemberConfig:
        return MemberConfig(self.name, self.data_dir, self.client_url, self.peer_url, self.initial_cluster, self.state)

    def command(self, extra_flags: Sequence[str] = ()) -> list[str]:
        return super().command([*self.once, *extra_flags])

    @property
    def client(self) -> MemberClient:
        """One channel for the member's whole life; it reconnects after a restart."""
        if self._client is None:
            self._client = MemberClient(self.endpoint)
        return self._client

    @property
    def id(self) -> int:
        """The member id, known once the member has served."""
        assert self._id, f"{self.name} has not served yet"
        return self._id

    @property
    def paused(self) -> bool:
        return self._process.is_paused

    @property
    def is_serving(self) -> bool:
        """Whether the process is running and not paused."""
        return self.is_running() and not self.paused

    def spawn(self) -> None:
        super().spawn()
        self.once = ()

    def wait_serving(self, timeout_s: float = START_S) -> None:
        super().wait_serving(timeout_s)
        # The client's channel may still be in reconnect backoff. Wait here, so that no test sees that.
        self._id = wait_until(f"{self.name} reports its id", self._fetch_id, timeout_s)

    def _fetch_id(self) -> int:
        try:
            return self.client.status().header.member_id
        except grpc.RpcError as rejection:
            if rejection_of(rejection)[0] in _AUTH_REQUIRED and self._id:
                return self._id
            raise

    def metric(self, name: str) -> int:
        """The value of a metric that has no labels."""
        with urlopen(f"{self.client_url}/metrics", timeout=PATIENCE_S) as page:
            return next(int(float(line.split()[1])) for line in page if line.startswith(f"{name} ".encode()))

    def store_format(self) -> int:
        return self.metric("raftkv_store_format")

    def wait_converted(self) -> None:
        wait_until(f"{self.name} has format {SCHEMA_VERSION}", lambda: self.store_format() == SCHEMA_VERSION, START_S)

    def wipe(self) -> None:
        """Delete the data directory of a stopped member. It will get a new id."""
        assert not self.is_running()
        if self.data_dir.exists():
            shutil.rmtree(self.data_dir)
        self._id = 0

    def rot(self, value: bytes, wrong: bytes) -> None:
        """Change a value in the data file. A running member sees that through its memory map."""
        with (self.data_dir / "member" / "snap" / "data.mdb").open("r+b") as file:
            content, at = file.read(4 << 20), -1
            assert value in content
            while (at := content.find(value, at + 1)) >= 0:
                os.pwrite(file.fileno(), wrong, at)

    def end(self) -> None:
        """Teardown: kill the process if it is running, and close the client."""
        if self._client is not None:
            self._client.close()
            self._client = None
        with suppress(ServerNotServingError):  # a removed member exits by itself, at any moment
            self.kill9()

    def tail(self) -> str:
        """The last lines of the member's log."""
        return tail(self.log_path, _TAIL_LINES)


class Cluster:
    """Members m0, m1, ... on free ports of this machine."""

    def __init__(self, program: Program, directory: Path, size: int = 3, flags: Sequence[str] = ()) -> None:
        self.program = program
        self.directory = directory
        self.flags = tuple(flags)
        self.members = [self.new_member(f"m{number}") for number in range(size)]
        self.use_initial_cluster(self.members)

    def new_member(self, name: str, data_dir: Path | None = None) -> Member:
        """Create a member without starting it or adding it to `members`."""
        return Member(self.program, self.directory / name, name, self.flags, data_dir)

    def use_initial_cluster(self, members: Iterable[Member]) -> None:
        """Set the --initial-cluster of each of these members to all of them."""
        members = list(members)
        for member in members:
            member.initial_cluster = initial_cluster({each.name: each.peer_url for each in members})

    # processes

    def start(self) -> Cluster:
        """Start all stopped members concurrently, and wait until they serve and agree on a leader."""
        started = [member for member in self.members if not member.is_running()]
        for member in started:
            member.spawn()
        for member in started:
            member.wait_serving()
        self.leader()
        return self

    def restart(self, member: Member) -> None:
        """Start a stopped member and wait until it serves and agrees with the others."""
        member.spawn()
        member.wait_serving()
        self.leader()

    def kill9(self, *members: Member) -> None:
        """Kill these members simultaneously."""
        for member in members:
            member.send_signal(signal.SIGKILL)
        for member in members:
            member.wait_exit()

    def end(self) -> None:
        for member in self.members:
            member.end()

    def discard(self) -> None:
        """Kill all members and delete their data, which would fill the disk. Keep the logs."""
        self.end()
        for data in self.directory.glob("*/data"):
            shutil.rmtree(data, ignore_errors=True)

    # members by their role

    def serving(self) -> list[Member]:
        return [member for member in self.members if member.is_serving]

    def others(self, *excluded: Member) -> list[Member]:
        """The serving members except these."""
        return [member for member in self.serving() if member not in excluded]

    def leader(self, timeout_s: float = PATIENCE_S) -> Member:
        """Wait until all serving members agree on a leader, and return it."""
        return wait_until("all serving members agree on a leader", self.leader_now, timeout_s)

    def leader_now(self) -> Member | None:
        """The leader, or None if the serving members do not agree on one now."""
        seen = {member.client.status(_STATUS_EXPIRES_S).leader for member in self.serving()}
        if len(seen) != 1 or 0 in seen:
            return None
        (leader_id,) = seen
        return next((member for member in self.serving() if member.id == leader_id), None)

    def followers(self) -> list[Member]:
        """The serving members other than the leader, ordered by name."""
        return self.others(self.leader())

    def by_name(self, name: str) -> Member:
        return next(member for member in self.members if member.name == name)

    # changes

    def let_lead(self, member: Member) -> None:
        """Make this member the leader, even if another one is elected meanwhile."""

        def leads() -> bool:
            leader = self.leader_now()
            if leader is not None and leader is not member:
                leader.client.move_leader(member.id)
            return leader is member

        wait_until(f"{member.name} leads", leads)

    def add(self, name: str, via: Member, learner: bool = False) -> tuple[Member, rpc_pb2.MemberAddResponse]:
        """Add a new member through `via`. Retries while the cluster is reported as unhealthy.

        The process is not started. It will be started with --initial-cluster-state=existing.
        """
        member = self.new_member(name)
        response = when_healthy(lambda: via.client.add_member(member.peer_url, learner=learner))
        self.admit(member, response)
        return member, response

    def admit(self, member: Member, response: rpc_pb2.MemberAddResponse) -> None:
        """Append a newly added member to `members`, with the flags that `etcdctl member add` would print (CL-27)."""
        names = {each.peer_url: each.name for each in [*self.members, member]}
        member.initial_cluster = ",".join(
            f"{each.name or names[url]}={url}" for each in response.members for url in each.peerURLs
        )
        member.state = EXISTING
        self.members.append(member)

    def remove(self, member: Member, via: Member) -> rpc_pb2.MemberRemoveResponse:
        """Remove a member through `via`. Retries while the cluster is reported as unhealthy. Leaves its process
        running."""
        member_id = member.id
        response = when_healthy(lambda: via.client.remove_member(member_id))
        self.members.remove(member)
        return response

    # consistency checks

    def wait_same_hash(self, timeout_s: float = PATIENCE_S) -> int:
        """Wait until all serving members have the same hash at one revision (MT-21). Returns the revision."""
        members = self.serving()
        revision = wait_until("a linearizable read succeeds", lambda: members[0].client.revision(), timeout_s)
        # A compaction has no revision of its own: only the applied index shows that it has been applied. etcd 3.5.1
        # reports a stale index until an entry follows a snapshot, and its hash changes during a compaction (MT-21).
        is_etcd = self.program.kind == "etcd"
        index = 0 if is_etcd else members[0].client.status().raftAppliedIndex
        for member in members:

            def caught_up(member: Member = member) -> bool:
                status = member.client.status()
                return status.header.revision >= revision and status.raftAppliedIndex >= index

            wait_until(f"{member.name} has revision {revision} and entry {index}", caught_up, timeout_s)
        if is_etcd:
            wait_until("the hashes are equal", lambda: len(set(_hashes(members, revision).values())) == 1, timeout_s)
        hashes = _hashes(members, revision)
        assert len(set(hashes.values())) == 1, f"the members differ at revision {revision}: {hashes}"
        return revision

    def wait_same_members(self, timeout_s: float = PATIENCE_S) -> list[rpc_pb2.Member]:
        """Wait until all serving members list the same members, all started (CL-02, CL-53). Returns the list."""

        def same() -> list[rpc_pb2.Member] | None:
            lists = [list(member.client.members(linearizable=False).members) for member in self.serving()]
            published = all(each.name and each.clientURLs for each in lists[0])
            return lists[0] if published and all(each == lists[0] for each in lists) else None

        return wait_until("all members list the same members", same, timeout_s)

    def logs(self) -> str:
        """The last log lines of all members, including removed ones."""
        paths = sorted(self.directory.glob(f"*/{self.program.kind}.log"))
        return "\n".join(f"--- end of the log of {path.parent.name} ---\n{tail(path, _TAIL_LINES)}" for path in paths)


def like_etcd(*members: Member) -> None:
    """Give these members NOT_REPLACING for their next start, unless they are etcd."""
    for each in members:
        if each.program.kind == "raftkv":
            each.once += (NOT_REPLACING,)


def _hashes(members: Iterable[Member], revision: int) -> dict[str, tuple[int, int]]:
    """Name -> (hash, compact revision)."""
    responses = {member.name: member.client.hash_kv(revision) for member in members}
    return {name: (response.hash, response.compact_revision) for name, response in responses.items()}


def when_healthy(change: Callable[[], T]) -> T:
    """Retry a membership change until the members have been connected for long enough (CL-24, CL-32)."""
    return _until_not_rejected("the members have been connected for long enough", change, UNHEALTHY)


def when_in_sync(change: Callable[[], T]) -> T:
    """Retry a promotion until the learner has caught up (CL-42)."""
    return _until_not_rejected("the learner is in sync", change, NOT_IN_SYNC)


def _until_not_rejected(what: str, change: Callable[[], T], transient: Rejection) -> T:
    """Retry while the change fails with `transient`. Any other error is raised."""

    responses: list[T] = []
    rejections: list[grpc.RpcError] = []

    def attempt() -> bool:
        try:
            responses.append(change())
        except grpc.RpcError as error:
            if rejection_of(error) != transient:
                rejections.append(error)
        return bool(responses or rejections)

    wait_until(what, attempt)
    if rejections:
        raise rejections[0]
    return responses[0]

# Generated from _aio/maintenance.py by _make_sync.py: edit that file instead.
"""Maintenance calls, for single members and for the cluster."""

from __future__ import annotations

import os
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Final

from raftkv.client._errors import TEXT_LEARNER, Outcome, Refused, Unavailable, cause_in, outcome_of, rejection
from raftkv.client._io.blocking import in_thread
from raftkv.client._methods import (
    CHANGE_ALARM,
    DEFRAGMENT,
    GET_ALARMS,
    HASH_KV,
    LOG_ENTRIES,
    MOVE_LEADER,
    RANGE,
    SNAPSHOT,
    STATUS,
)
from raftkv.client._requests import range_request
from raftkv.client._snapshot_file import SnapshotFile
from raftkv.client._values import Alarm, HashKV, Status, header_of
from raftkv.pb import backup_pb2, rpc_pb2
from raftkv.rpc.causes import ALLOW_STALE_KEY, TEXT_UNCONFIRMED, Cause
from raftkv.rpc.codes import Code, RpcError

if TYPE_CHECKING:
    from raftkv.client._io.blocking import Member, Stream
    from raftkv.client._sync.calls import Calls

_DEFRAGMENT: Final = DEFRAGMENT._replace(repeatable=False)
"""Not retried: a retry would go to the next member while the first one is still busy."""
_OWN_FORMAT: Final = (("raftkv-snapshot-format", "raftkv"),)
_ALLOW_STALE: Final = ((ALLOW_STALE_KEY, "true"),)
SILENCE_S: Final = 15.0
"""A member sends a message on the log stream every few seconds. After this long without one, it is considered lost."""
SNAPSHOT_SILENCE_S: Final = 600.0
"""For a member that responds to pings but sends no data. Long, because the first byte in etcd's format comes only after
a pass over the whole store. Pings detect a frozen or unreachable member much sooner."""


class Maintenance:
    """Operator calls. Available as `client.maintenance`. `endpoint` is one of `client.endpoints`; the default is the
    one in use."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls

    def _member(self, endpoint: str | None) -> Member | None:
        return None if endpoint is None else self._calls.cluster.member_at(endpoint)

    def status(self, endpoint: str | None = None) -> Status:
        """Version, size and state of one member."""
        response = self._calls.call(STATUS, rpc_pb2.StatusRequest(), self._member(endpoint))
        return Status(
            header=header_of(response.header),
            version=response.version,
            db_size=response.dbSize,
            db_size_in_use=response.dbSizeInUse,
            db_size_quota=response.dbSizeQuota,
            leader=response.leader,
            raft_index=response.raftIndex,
            raft_applied_index=response.raftAppliedIndex,
            raft_term=response.raftTerm,
            is_learner=response.isLearner,
            errors=tuple(response.errors),
            storage_version=response.storageVersion,
        )

    def hash_kv(self, revision: int = 0, endpoint: str | None = None) -> HashKV:
        """The hash of one member's keys up to a revision, 0 for the latest. Consistent members have equal hashes."""
        response = self._calls.call(HASH_KV, rpc_pb2.HashKVRequest(revision=revision), self._member(endpoint))
        return HashKV(header_of(response.header), response.hash, response.compact_revision, response.hash_revision)

    def defragment(self, endpoint: str | None = None) -> None:
        """Return the free space in one member's database to the file system. etcd blocks all other calls meanwhile."""
        self._calls.call(_DEFRAGMENT, rpc_pb2.DefragmentRequest(), self._member(endpoint))

    def move_leader(self, member_id: int, endpoint: str | None = None) -> None:
        """Transfer leadership to this member; `endpoint` must be the current leader."""
        self._calls.call(MOVE_LEADER, rpc_pb2.MoveLeaderRequest(targetID=member_id), self._member(endpoint))

    def alarms(self) -> tuple[Alarm, ...]:
        """The active alarms."""
        response = self._calls.call(GET_ALARMS, rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.GET))
        return tuple(Alarm(each.memberID, rpc_pb2.AlarmType.Name(each.alarm)) for each in response.alarms)

    def disarm(self, *alarms: Alarm) -> tuple[Alarm, ...]:
        """Clear these alarms, or all if none is given. Returns the cleared alarms."""
        cleared: list[Alarm] = []
        for each in alarms or self.alarms():
            request = rpc_pb2.AlarmRequest(
                action=rpc_pb2.AlarmRequest.DEACTIVATE,
                memberID=each.member_id,
                alarm=rpc_pb2.AlarmType.Value(each.kind),
            )
            response = self._calls.call(CHANGE_ALARM, request)
            cleared += [Alarm(one.memberID, rpc_pb2.AlarmType.Name(one.alarm)) for one in response.alarms]
        return tuple(cleared)

    def snapshot(
        self,
        path: str | os.PathLike[str],
        endpoint: str | None = None,
        *,
        own_format: bool = False,
        allow_stale: bool = False,
    ) -> int:
        """Save a snapshot with every acknowledged write to a file, and return its size. The format is that of
        `etcdctl snapshot save`. An existing file is replaced only when the new one is complete.

        >>> client.maintenance.snapshot("backup.db")

        `own_format`: request raftkv's native format, whatever the member serves by default. `allow_stale`: save what
        the member has, even without a quorum.
        """
        with SnapshotFile(path) as file:
            chunks = self.snapshot_chunks(endpoint, own_format=own_format, allow_stale=allow_stale)
            try:
                for chunk in chunks:
                    file.write(chunk.blob)
            finally:
                chunks.close()
            return in_thread(file.finish)

    def snapshot_chunks(
        self, endpoint: str | None = None, *, own_format: bool = False, allow_stale: bool = False
    ) -> Generator[rpc_pb2.SnapshotResponse]:
        """Stream a snapshot in chunks, each with a `blob` and the `remaining_bytes`. The last 32 bytes are the SHA-256
        of the rest, which the caller must verify."""
        member = self._member(endpoint)
        if allow_stale:
            self._calls.call(STATUS, rpc_pb2.StatusRequest(), member)  # finds a member that responds
        else:
            self._find_current(member)
        member = member or self._calls.cluster.member
        try:
            wanted = (_OWN_FORMAT if own_format else ()) + (_ALLOW_STALE if allow_stale else ())
            stream, message = self._calls.request_stream(
                SNAPSHOT,
                rpc_pb2.SnapshotRequest(),
                member,
                SNAPSHOT_SILENCE_S,
                needs_leader=False,
                more_metadata=wanted,
            )
            try:
                while message is not None:
                    yield rpc_pb2.SnapshotResponse.FromString(message)
                    message = stream.receive(SNAPSHOT_SILENCE_S)
                raise Unavailable(f"{member.endpoint} has sent nothing for {SNAPSHOT_SILENCE_S:g} s", Code.UNAVAILABLE)
            finally:
                stream.cancel()
        except RpcError as end:
            if end.code is not Code.OK:
                is_rejected = outcome_of(end) is Outcome.REJECTED and end.text != TEXT_UNCONFIRMED
                raise (rejection(end) if is_rejected else Unavailable(end.text, end.code)) from end

    def _find_current(self, member: Member | None) -> None:
        """Move on to a member that reaches a quorum. etcd would send a snapshot without one."""
        try:
            self._calls.call(RANGE, range_request(b"\0", keys_only=True), member)
        except Unavailable as failure:
            if cause_in(failure) is not Cause.NONE:
                raise
            raise Unavailable(f"{failure.text}: {TEXT_UNCONFIRMED}", failure.code) from failure.__cause__
        except Refused as failure:
            if failure.text != TEXT_LEARNER:  # it serves no linearizable read, but confirms its snapshot
                raise

    def log(self, index: int = 0, term: int = 0) -> Iterator[backup_pb2.LogPiece]:
        """Follow the applied Raft log entries after this position (raftkv only). Used for backups; requires the user
        root.

        Without a position, starts with the next entry. The first message has no entries, and gives the start position.
        Raises Refused if the log does not have that position, and Unavailable when the member is lost. Calling again
        with the last position tries the next member, whose log may reach back further.
        """
        cluster = self._calls.cluster
        member = cluster.member
        stream: Stream | None = None
        try:
            request = backup_pb2.EntriesRequest(index=index, term=term)
            stream, message = self._calls.request_stream(LOG_ENTRIES, request, member, SILENCE_S)
            while message is not None:
                yield backup_pb2.LogPiece.FromString(message)
                message = stream.receive(SILENCE_S)
            cluster.leave(member)
            raise Unavailable("the member stopped responding", Code.DEADLINE_EXCEEDED)
        except RpcError as end:
            outcome = outcome_of(end)
            if outcome is Outcome.LOG_IN and cluster.credentials is not None:
                self._calls.log_in(cluster.metadata)
            else:
                cluster.leave(member)
                if outcome in (Outcome.LOG_IN, Outcome.REJECTED):
                    raise rejection(end) from end
            raise Unavailable(end.text, end.code) from end
        finally:
            if stream is not None:
                stream.cancel()

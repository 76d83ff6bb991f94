"""What operators ask of single members, and of the cluster."""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator, AsyncIterator
from typing import TYPE_CHECKING, Final

from raftkv.client._errors import Meaning, Unavailable, meaning_of, rejection
from raftkv.client._io.aio import in_thread
from raftkv.client._methods import (
    CHANGE_ALARM,
    DEFRAGMENT,
    GET_ALARMS,
    HASH_KV,
    LOCAL_RANGE,
    LOG_ENTRIES,
    MOVE_LEADER,
    SNAPSHOT,
    STATUS,
)
from raftkv.client._requests import range_request
from raftkv.client._snapshot_file import SnapshotFile
from raftkv.client._values import Alarm, HashKV, Status, header_of
from raftkv.pb import backup_pb2, rpc_pb2
from raftkv.rpc.codes import Code, RpcError

if TYPE_CHECKING:
    from raftkv.client._aio.calls import AsyncCalls
    from raftkv.client._io.aio import AsyncMember, AsyncStream

_DEFRAGMENT: Final = DEFRAGMENT._replace(repeatable=False)
"""A repetition would go to the next member while the first one is still busy."""
_OWN_FORMAT: Final = (("raftkv-snapshot-format", "raftkv"),)
SILENCE_S: Final = 15.0
"""A member says something about its log every few seconds. After this long it counts as lost."""
SNAPSHOT_SILENCE_S: Final = 600.0
"""For a member that responds to pings but sends no data. Long, because the first byte in etcd's format comes only after
a pass over the whole store. Pings detect a frozen or unreachable member much sooner."""


class AsyncMaintenance:
    """`client.maintenance`. `endpoint`: the member to ask, one of `client.endpoints`. None: the one in use."""

    def __init__(self, calls: AsyncCalls) -> None:
        self._calls = calls

    def _member(self, endpoint: str | None) -> AsyncMember | None:
        return None if endpoint is None else self._calls.cluster.member_at(endpoint)

    async def status(self, endpoint: str | None = None) -> Status:
        """Version, size and state of one member."""
        answer = await self._calls.call(STATUS, rpc_pb2.StatusRequest(), self._member(endpoint))
        return Status(
            header=header_of(answer.header),
            version=answer.version,
            db_size=answer.dbSize,
            db_size_in_use=answer.dbSizeInUse,
            db_size_quota=answer.dbSizeQuota,
            leader=answer.leader,
            raft_index=answer.raftIndex,
            raft_applied_index=answer.raftAppliedIndex,
            raft_term=answer.raftTerm,
            is_learner=answer.isLearner,
            errors=tuple(answer.errors),
            storage_version=answer.storageVersion,
        )

    async def hash_kv(self, revision: int = 0, endpoint: str | None = None) -> HashKV:
        """A hash of one member's keys up to a revision, 0 for the newest. Equal members have equal hashes."""
        answer = await self._calls.call(HASH_KV, rpc_pb2.HashKVRequest(revision=revision), self._member(endpoint))
        return HashKV(header_of(answer.header), answer.hash, answer.compact_revision, answer.hash_revision)

    async def defragment(self, endpoint: str | None = None) -> None:
        """Give free space of one member's database back to the file system. etcd answers no other call meanwhile."""
        await self._calls.call(_DEFRAGMENT, rpc_pb2.DefragmentRequest(), self._member(endpoint))

    async def move_leader(self, member_id: int, endpoint: str | None = None) -> None:
        """Let this member lead. Only the present leader can do it: name its endpoint."""
        await self._calls.call(MOVE_LEADER, rpc_pb2.MoveLeaderRequest(targetID=member_id), self._member(endpoint))

    async def alarms(self) -> tuple[Alarm, ...]:
        """The active alarms."""
        answer = await self._calls.call(GET_ALARMS, rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.GET))
        return tuple(Alarm(each.memberID, rpc_pb2.AlarmType.Name(each.alarm)) for each in answer.alarms)

    async def disarm(self, *alarms: Alarm) -> tuple[Alarm, ...]:
        """Clear these alarms, or all if none is given. Returns what was cleared."""
        cleared: list[Alarm] = []
        for each in alarms or await self.alarms():
            request = rpc_pb2.AlarmRequest(
                action=rpc_pb2.AlarmRequest.DEACTIVATE,
                memberID=each.member_id,
                alarm=rpc_pb2.AlarmType.Value(each.kind),
            )
            answer = await self._calls.call(CHANGE_ALARM, request)
            cleared += [Alarm(one.memberID, rpc_pb2.AlarmType.Name(one.alarm)) for one in answer.alarms]
        return tuple(cleared)

    async def snapshot(
        self, path: str | os.PathLike[str], endpoint: str | None = None, *, own_format: bool = False
    ) -> int:
        """Save the whole store of one member to a file, and return its size. The file is as `etcdctl snapshot save`
        writes it. An existing one is replaced only when the new one is complete.

        >>> await client.maintenance.snapshot("backup.db")

        `own_format`: ask a member of raftkv for a file in its own format, whatever it gives to others.
        """
        with SnapshotFile(path) as file:
            chunks = self.snapshot_chunks(endpoint, own_format=own_format)
            try:
                async for chunk in chunks:
                    file.write(chunk.blob)
            finally:
                await chunks.aclose()
            return await in_thread(file.finish)

    async def snapshot_chunks(
        self, endpoint: str | None = None, *, own_format: bool = False
    ) -> AsyncGenerator[rpc_pb2.SnapshotResponse]:
        """What `snapshot` saves, as it arrives: each chunk has a `blob` and the `remaining_bytes`. The last 32 bytes
        are the SHA-256 of those before, which the caller must verify."""
        member = self._member(endpoint)
        # This finds a member that answers, and renews the token if it has ended.
        await self._calls.call(LOCAL_RANGE, range_request(b"\0", serializable=True, keys_only=True), member)
        member = member or self._calls.cluster.member
        try:
            wanted = _OWN_FORMAT if own_format else ()
            stream = await self._calls.open_stream(SNAPSHOT, member, needs_leader=False, more_metadata=wanted)
            try:
                await stream.send(rpc_pb2.SnapshotRequest().SerializeToString())
                await stream.half_close()
                while (message := await stream.receive(SNAPSHOT_SILENCE_S)) is not None:
                    yield rpc_pb2.SnapshotResponse.FromString(message)
                raise Unavailable(f"{member.endpoint} has sent nothing for {SNAPSHOT_SILENCE_S:g} s", Code.UNAVAILABLE)
            finally:
                await stream.close()
        except RpcError as end:
            if end.code is not Code.OK:
                is_rejected = meaning_of(end) is Meaning.REFUSED
                raise (rejection(end) if is_rejected else Unavailable(end.text, end.code)) from end

    async def log(self, index: int = 0, term: int = 0) -> AsyncIterator[backup_pb2.LogPiece]:
        """The applied entries of a member's log behind this position, and then those that follow, for ever. For
        backups; only raftkv has it, and only for the user root.

        Begins with the next entry if no position is given. The first piece has no entries, and says where it begins.
        Raises Refused if the log does not have that position, and Unavailable when the member is lost. Call it again
        with the last position, and the next member is asked, whose log may reach back further.
        """
        cluster = self._calls.cluster
        member = cluster.member
        stream: AsyncStream | None = None
        try:
            stream = await self._calls.open_stream(LOG_ENTRIES, member)
            await stream.send(backup_pb2.EntriesRequest(index=index, term=term).SerializeToString())
            await stream.half_close()
            while True:
                message = await stream.receive(SILENCE_S)
                if message is None:
                    cluster.leave(member)
                    raise Unavailable("the member has fallen silent", Code.DEADLINE_EXCEEDED)
                yield backup_pb2.LogPiece.FromString(message)
        except RpcError as end:
            meaning = meaning_of(end)
            if meaning is Meaning.LOG_IN and cluster.credentials is not None:
                await self._calls.log_in(cluster.metadata)
            else:
                cluster.leave(member)
                if meaning in (Meaning.LOG_IN, Meaning.REFUSED):
                    raise rejection(end) from end
            raise Unavailable(end.text, end.code) from end
        finally:
            if stream is not None:
                await stream.close()

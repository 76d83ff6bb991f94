"""Runs the operations other than unary calls and watches: keepalives, expiry, leadership, snapshots and locks."""

from __future__ import annotations

import asyncio
import hashlib
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

import grpc.aio

from raftkv.pb import election_pb2, rpc_pb2
from tests.differential.differ.client import OK, Reply, Target
from tests.differential.differ.compare import Difference, compare_lists
from tests.differential.differ.normalise import normalise_header
from tests.differential.differ.ops import (
    Acquire,
    Call,
    Expire,
    KeepAlive,
    LeaseKey,
    MemberId,
    MoveLeader,
    Observe,
    Snapshot,
)
from tests.support.patience import PATIENCE_S

if TYPE_CHECKING:
    from tests.differential.differ.runner import Runner

_POLL_S: Final = 0.1
_SHORT_S: Final = 0.005
_CHUNK_BYTES: Final = 32 * 1024
_SECTOR_BYTES: Final = 512


async def keep_alive(runner: Runner, op: KeepAlive) -> None:
    """L-20, L-21, L-23."""
    await runner.catch_up()
    if runner.etcd_checks_fewer_permissions:
        op = replace(op, user=await runner.as_root())
    outcomes = await asyncio.gather(*(_renew(runner, target, op) for target in runner.targets))
    (etcd, etcd_end), (raftkv, raftkv_end) = outcomes
    differences = compare_lists("renewed", etcd, raftkv, runner.targets)
    if etcd_end != raftkv_end:
        differences.append(Difference("stream ended", etcd_end, raftkv_end))
    texts = [f"{[' '.join(str(each).split()) for each in received]}, then {end}" for received, end in outcomes]
    runner.check_finding(runner.finding("response", differences, *texts))


async def _renew(runner: Runner, target: Target, op: KeepAlive) -> tuple[list[Any], tuple[int, str]]:
    """The responses, and the stream's final (code, text)."""
    call = target.stub("Lease.LeaseKeepAlive", op.member)(
        metadata=target.metadata(runner.user_of_call(op.user)), timeout=PATIENCE_S
    )
    received: list[Any] = []
    try:
        for lease in op.leases:
            lease_id = target.resolve(lease, runner.state)
            await call.write(rpc_pb2.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
            body = await call.read()
            if body is grpc.aio.EOF:
                break
            response = rpc_pb2.LeaseKeepAliveResponse.FromString(body)
            normalise_header(response, target)
            received.append(response)
        await call.done_writing()
        while await call.read() is not grpc.aio.EOF:
            pass
        return received, (int((await call.code()).value[0]), await call.details() or "")
    except grpc.aio.AioRpcError as error:
        return received, (error.code().value[0], error.details() or "")
    finally:
        call.cancel()


async def expire(runner: Runner, op: Expire) -> None:
    """Let a lease expire with its keys (L-11, L-14, W-59). Takes several seconds."""
    await runner.call(Call("Lease.LeaseGrant", {"TTL": 1, "ID": op.lease}), "expiring: grant")
    for key in op.keys:
        await runner.call(Call("KV.Put", {"key": key, "value": b"short-lived", "lease": op.lease}), "expiring: put")
    async with asyncio.timeout(PATIENCE_S):
        while True:
            responses = await runner.send_fields("Lease.LeaseTimeToLive", {"ID": op.lease})
            # A remaining time of -1 may also be one second overdue (L-31).
            if all(reply.code != OK or reply.message.grantedTTL == 0 for reply in responses):
                break
            await asyncio.sleep(_POLL_S)
    await runner.call(Call("KV.Range", {"key": b"\0", "range_end": b"\0"}), "expiring: remaining keys")


async def move_leader(runner: Runner, op: MoveLeader) -> None:
    """MT-43. Afterwards the same rank is the leader in both clusters."""
    await runner.catch_up()
    responses = await runner.call(Call("Maintenance.MoveLeader", {"targetID": MemberId(op.rank)}), "response")
    if responses[0].code == OK and op.rank:
        user = await runner.as_root()
        for target in runner.targets:
            await _rediscover(target, user)


async def _rediscover(target: Target, user: str) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while True:
            try:
                await target.discover(target.metadata(user))
                return
            except LookupError:
                await asyncio.sleep(_POLL_S)


async def snapshot(runner: Runner, op: Snapshot) -> None:
    """MT-10, MT-11: compare the structure of the two streams."""
    if runner.etcd_checks_fewer_permissions:
        op = replace(op, user=await runner.as_root())
    found = await asyncio.gather(*(_read_snapshot(runner, target, op) for target in runner.targets))
    differences = [Difference("snapshot", found[0], found[1])] if found[0] != found[1] else []
    runner.check_finding(runner.finding("response", differences, str(found[0]), str(found[1])))


async def _read_snapshot(runner: Runner, target: Target, op: Snapshot) -> dict[str, Any]:
    call = target.stub("Maintenance.Snapshot", op.member)(
        b"", metadata=target.metadata(runner.user_of_call(op.user)), timeout=PATIENCE_S
    )
    blobs: list[bytes] = []
    remaining: list[int] = []
    try:
        async for body in call:
            message = rpc_pb2.SnapshotResponse.FromString(body)
            blobs.append(message.blob)
            remaining.append(message.remaining_bytes)
    except grpc.aio.AioRpcError as error:
        return {"code": error.code().value[0], "text": error.details()}
    total = sum(map(len, blobs[:-1]))
    sent, expected = 0, []
    for blob in blobs[:-1]:
        sent += len(blob)
        expected.append(total - sent)
    return {
        "ends with the digest": blobs[-1] == hashlib.sha256(b"".join(blobs[:-1])).digest(),
        "whole sectors": total % _SECTOR_BYTES == 0,
        "chunks are small": max(map(len, blobs)) <= _CHUNK_BYTES,
        "remaining bytes": remaining == [*expected, 0],
    }


# --- locks and elections ----------------------------------------------------------------------------------------------


async def acquire(runner: Runner, op: Acquire) -> None:
    """LK-03 to LK-08, EL-01 to EL-03, whether it has to wait or not."""
    if runner.auth_on and not op.fields.get("lease"):
        return  # etcd leaks the lease that it grants before it rejects the call
    await runner.catch_up()
    call = Call(op.method, op.fields, op.member, op.user)
    holder, _ = await runner.call(Call("KV.Range", _oldest(op.fields["name"]), user=op.user), "current holder")
    kvs = holder.message.kvs if holder.message is not None else ()
    own = runner.targets[0].resolve(LeaseKey(op.fields["name"], op.fields.get("lease", 0)), runner.state)
    if not kvs or kvs[0].key == own:
        record_leader(runner, op, await runner.call(call, "response"))
    elif op.fields.get("lease") and not runner.targets[0].leases:
        # Server-chosen lease ids would give the two targets different keys. And if the key is already queued, there
        # is no way to observe that the new call has started waiting.
        queued, _ = await runner.send_fields("KV.Range", {"key": own})
        if queued.message is None or not queued.message.count:
            await _contend(runner, op, call, own, kvs[0].key)


async def _contend(runner: Runner, op: Acquire, call: Call, own: bytes, held: bytes) -> None:
    """Queue behind the holder, then delete the keys ahead in the queue one by one."""
    waiting = asyncio.ensure_future(runner.call(call, "response"))
    try:
        seen = await _seen_waiting(runner, own, waiting)
        differences = [Difference("has its key", *seen)] if len(set(seen)) > 1 else []
        runner.check_finding(runner.finding(f"waiting behind {held!r}", differences))
        while not waiting.done():
            first, _ = await runner.call(Call("KV.Range", _oldest(op.fields["name"])), "current holder")
            if first.message is None or not first.message.kvs or first.message.kvs[0].key == own:
                break
            await runner.call(Call("KV.DeleteRange", {"key": first.message.kvs[0].key}), "releasing")
        record_leader(runner, op, await waiting)
    finally:
        waiting.cancel()


async def _seen_waiting(runner: Runner, own: bytes, waiting: asyncio.Future[Any]) -> tuple[bool, bool]:
    """Whether each target has written the waiter's key, after waiting a while for both."""
    deadline = asyncio.get_running_loop().time() + PATIENCE_S / 2
    while True:
        etcd, raftkv = await runner.send_fields("KV.Range", {"key": own})
        has = tuple(reply.message is not None and bool(reply.message.count) for reply in (etcd, raftkv))
        if all(has) or waiting.done() or asyncio.get_running_loop().time() > deadline:
            return has[0], has[1]
        await asyncio.sleep(_SHORT_S)


def _oldest(name: bytes) -> dict[str, Any]:
    """A request for the holder: the key with the lowest create revision (LK-03)."""
    return {"key": name + b"/", "range_end": name + b"0", "limit": 1, "sort_order": 1, "sort_target": 2}


def record_leader(runner: Runner, op: Acquire, responses: tuple[Reply, Reply]) -> None:
    if op.method == "Election.Campaign" and responses[0].message is not None:
        name, lease = op.fields["name"], op.fields.get("lease", 0)
        runner.state.leading[name, lease] = responses[0].message.leader.rev


async def observe(runner: Runner, op: Observe) -> None:
    """EL-06."""
    await runner.catch_up()
    leader, _ = await runner.call(Call("Election.Leader", {"name": op.name}, op.member, op.user), "current leader")
    if leader.code != OK:
        return
    streams = [
        target.stub("Election.Observe", op.member)(
            election_pb2.LeaderRequest(name=op.name).SerializeToString(),
            metadata=target.metadata(runner.user_of_call(op.user)),
            timeout=PATIENCE_S,
        )
        for target in runner.targets
    ]
    try:
        await _compare_observed(runner, streams, "observed first")
        if op.proclaim is not None:
            proclaimed, _ = await runner.call(Call("Election.Proclaim", op.proclaim), "proclaiming")
            key = runner.targets[0].resolve(op.proclaim["leader"]["key"], runner.state)
            if proclaimed.code == OK and key == leader.message.kv.key:
                await _compare_observed(runner, streams, "observed next")
    finally:
        for stream in streams:
            stream.cancel()


async def _compare_observed(runner: Runner, streams: list[Any], where: str) -> None:
    responses = await asyncio.gather(
        *(_next_observed(stream, target) for stream, target in zip(streams, runner.targets, strict=True))
    )
    messages = [[reply.message] if reply.message is not None else [] for reply in responses]
    differences = compare_lists("observed", *messages, runner.targets)
    if responses[0][:2] != responses[1][:2]:
        differences.append(Difference("stream ended", responses[0][:2], responses[1][:2]))
    runner.check_finding(runner.finding(where, differences, *(" ".join(str(reply).split()) for reply in responses)))


async def _next_observed(stream: Any, target: Target) -> Reply:
    try:
        body = await stream.read()
    except grpc.aio.AioRpcError as error:
        return Reply(error.code().value[0], error.details() or "", None)
    if body is grpc.aio.EOF:
        return Reply(int((await stream.code()).value[0]), await stream.details() or "", None)
    message = election_pb2.LeaderResponse.FromString(body)
    normalise_header(message, target)
    return Reply(OK, "", message)

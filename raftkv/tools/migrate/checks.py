"""The preconditions for writing to the target."""

from __future__ import annotations

import asyncio
import json
import re
from typing import TYPE_CHECKING, Final

from raftkv.client import EtcdError, PermissionDenied, Refused
from raftkv.client._endpoints import parse_endpoints
from raftkv.client._errors import cause_in
from raftkv.client._methods import GET_ALARMS, RANGE, STATUS, TXN
from raftkv.display.units import size
from raftkv.pb import rpc_pb2
from raftkv.rpc.causes import Cause
from raftkv.tools.http_client import HTTP_ERRORS, BadResponse, HttpClient
from raftkv.tools.migrate.errors import ImportFailed
from raftkv.tools.migrate.writer import explained
from raftkv.tools.remedies import described, remedy

if TYPE_CHECKING:
    from raftkv.tools.migrate.side import Side

_PROBE_S: Final = 2.0


async def status_of(side: Side) -> rpc_pb2.StatusResponse:
    """It has only the cluster id if the user lacks permission. Raises ImportFailed if the cluster is unreachable or
    does not serve the etcd v3 API."""
    client = side.client
    request = rpc_pb2.RangeRequest(key=side.reserved, keys_only=True)
    try:
        response = await client.call(RANGE.name, request, RANGE.response, repeatable=True)
    except PermissionDenied as rejection:
        raise explained(rejection, side) from rejection
    except EtcdError as failure:
        raise await _unreachable(side, failure) from failure
    try:
        status = await client.call(STATUS.name, rpc_pb2.StatusRequest(), STATUS.response, repeatable=True)
    except Refused:
        status = rpc_pb2.StatusResponse()
    status.header.cluster_id = response.header.cluster_id
    return status


async def _unreachable(side: Side, failure: EtcdError) -> ImportFailed:
    address = side.client.endpoints[0]
    is_starting = cause_in(failure) is Cause.STARTING  # it has no /version yet
    version = None if is_starting else await asyncio.to_thread(_version_by_http, address)
    if version is not None and re.fullmatch(r"[0-2]\.[\w.+-]{1,40}", version):
        return ImportFailed(
            f"the {side.name} {address} is etcd {version}, which has only the v2 API", "Upgrade it to etcd 3 first"
        )
    flag = "--from" if side.name == "source" else "--endpoints"
    if version == "":
        return ImportFailed(
            f"the {side.name} {address} is a web server, not etcd 3",
            f"Pass the client address to {flag}, usually port 2379",
        )
    text = described(failure)
    if cause_in(failure) is Cause.REFUSED:
        return ImportFailed(
            f"the {side.name} {address} cannot be reached: nothing is listening there", f"Correct {flag}"
        )
    if cause_in(failure) in (Cause.DROPPED, Cause.TLS_DROPPED):
        hint = f"If it uses TLS, prefix the address in {flag} with https://"
        return ImportFailed(f"the {side.name} {address} cannot be reached: it closed the connection", hint)
    hint = remedy(text)
    if side.name == "source":
        hint = re.sub("--(cacert|cert|key|user)", r"--from-\1", hint).replace("--endpoints", flag)
    return ImportFailed(f"the {side.name} {address} cannot be reached: {text}", hint)


def _version_by_http(address: str) -> str | None:
    """The etcd version of a server without TLS. Empty if it is not etcd, None if it does not speak HTTP/1."""
    (endpoint,) = parse_endpoints([address], prefers_tls=False)
    if endpoint.is_tls or endpoint.path:
        return None
    try:
        with HttpClient(endpoint.host, endpoint.port, _PROBE_S) as http:
            body = http.get("/version")
    except BadResponse:
        return ""
    except HTTP_ERRORS:
        return None
    try:
        return str(json.loads(body)["etcdserver"])
    except (ValueError, KeyError, TypeError, RecursionError):
        return ""


async def reject_same_cluster(source: Side, target: Side, source_id: int, target_id: int) -> None:
    """The cluster id alone proves nothing: clusters that were started with the same flags share it. Such clusters
    differ in their keys or revisions."""
    if source_id != target_id:
        return
    before, between, after = await source.newest(), await target.newest(), await source.newest()
    if not before <= between <= after:
        return
    everything = rpc_pb2.RangeRequest(key=source.prefix or b"\0", range_end=b"\0", limit=1, revision=before)
    try:
        first, same = await source.call(RANGE, everything), await target.call(RANGE, everything)
    except Refused:  # the user may read only the prefix
        return
    if first.kvs and (first.kvs, first.count) == (same.kvs, same.count):
        raise ImportFailed(
            f"source and target are the same cluster, {source_id:x}",
            "--from names the old cluster, --endpoints the new one",
        )


async def check_target(target: Side, first_key: bytes) -> None:
    """Raises ImportFailed if the target rejects this user's writes."""
    try:
        alarms = (await target.call(GET_ALARMS, rpc_pb2.AlarmRequest())).alarms
    except Refused:  # the user lacks permission
        alarms = []  # type: ignore[assignment]
    if any(each.alarm == rpc_pb2.NOSPACE for each in alarms):
        hint = "Free space there or raise --quota-backend-bytes, then run `raftkv alarm disarm`"
        raise ImportFailed("the target has no space left: its NOSPACE alarm is raised", hint)
    # etcd checks the permissions for both branches of a transaction, also for the one that is not taken.
    never = rpc_pb2.Compare(key=target.reserved, target=rpc_pb2.Compare.VERSION, result=rpc_pb2.Compare.LESS, version=0)
    puts = [rpc_pb2.PutRequest(key=key) for key in {target.reserved, first_key}]
    request = rpc_pb2.TxnRequest(compare=[never], success=[rpc_pb2.RequestOp(request_put=put) for put in puts])
    try:
        await target.call(TXN, request)
    except Refused as rejection:
        raise explained(rejection, target) from rejection


def size_warning(of_source: rpc_pb2.StatusResponse, of_target: rpc_pb2.StatusResponse) -> str:
    """Empty if the source fits within the target's quota."""
    if not of_target.dbSizeQuota or of_source.dbSizeInUse <= of_target.dbSizeQuota:
        return ""
    return (
        f"The source uses {size(of_source.dbSizeInUse)}, and the target may hold {size(of_target.dbSizeQuota)} "
        "(--quota-backend-bytes). It may run out of space."
    )

"""Fetches the health report of one raftkv or etcd member over its client URL."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, TypeVar

from raftkv.client import Code, EtcdError, PermissionDenied
from raftkv.client._errors import cause_in, has_timed_out
from raftkv.client._methods import LOCAL_MEMBER_LIST, SETTINGS, STATUS
from raftkv.observability.health.conditions import why_not_serving
from raftkv.observability.health.member_page import PATH, report_from_page
from raftkv.observability.health.metrics import Metrics
from raftkv.observability.health.view import REPAIRING, Outage, Pages, Report, Unreachable
from raftkv.pb import inspect_pb2, rpc_pb2
from raftkv.rpc.causes import Cause
from raftkv.tools.http_client import HTTP_ERRORS, BadResponse, HttpClient
from raftkv.tools.remedies import described

if TYPE_CHECKING:
    import ssl

    from google.protobuf.message import Message

    from raftkv.client import Client
    from raftkv.client._endpoints import Endpoint
    from raftkv.client._methods import Method

    R = TypeVar("R", bound=Message)


def fetch_report(
    endpoint: str, client: Client, pages: Callable[[], Pages | None], *, logs_in: bool
) -> Report | Unreachable:
    """Raises PermissionDenied."""
    try:
        status = _call(client, STATUS, rpc_pb2.StatusRequest())
        request = rpc_pb2.MemberListRequest(linearizable=False)  # a learner rejects it
        members = () if status.isLearner else tuple(_call(client, LOCAL_MEMBER_LIST, request).members)
        settings = fetch_settings(client)
    except PermissionDenied:
        raise
    except EtcdError as failure:
        # A login goes through the Raft log, so it fails without a leader and on a learner. The pages need no login.
        error = described(failure)
        # A member that is being repaired rejects all calls. One that hangs is not worth a second timeout.
        found = pages() if logs_in or not has_timed_out(failure) else None
        if found is not None and any(each.value for each in found.metrics.all("raftkv_repair_in_progress")):
            return Unreachable(endpoint, REPAIRING, Outage.REPAIRING)
        report = None
        if found is not None and why_not_serving(found.member):
            report = report_from_page(endpoint, found)
        elif found is not None and logs_in:
            report = report_from_page(endpoint, found, error)
        return report or Unreachable(endpoint, error, _outage_of(failure))
    return Report(endpoint, status, members, pages(), settings)


def _outage_of(failure: EtcdError) -> Outage:
    cause = cause_in(failure)
    if cause.is_tls_failure or cause is Cause.TLS_DROPPED:
        return Outage.TLS
    if cause is Cause.STARTING:
        return Outage.STARTING
    return Outage.REFUSED if cause is Cause.REFUSED else Outage.OTHER


def fetch_settings(client: Client) -> dict[str, str] | None:
    """None for etcd. Raises EtcdError."""
    try:
        return {each.name: each.value for each in _call(client, SETTINGS, inspect_pb2.SettingsRequest()).settings}
    except EtcdError as failure:
        if failure.code is Code.UNIMPLEMENTED:
            return None
        raise


def fetch_diagnosis(client: Client) -> inspect_pb2.ClusterResponse | None:
    """The cluster as that member's console shows it. None for etcd, and for any user but root."""
    with suppress(EtcdError):
        return client.call("raftkvpb.Inspect/Cluster", inspect_pb2.ClusterRequest(), inspect_pb2.ClusterResponse)
    return None


def fetch_pages(endpoint: Endpoint, tls: ssl.SSLContext | None, timeout_s: float) -> Pages | None:
    """None if the member does not serve them at this endpoint."""
    if endpoint.path and endpoint.is_tls:
        return None
    try:
        with HttpClient(endpoint.host, endpoint.port, timeout_s, tls, endpoint.path) as http:
            expiry = http.certificate_expiry()
            metrics = Metrics(http.get("/metrics").decode(errors="replace"))
            page = None
            with suppress(BadResponse):  # etcd has no such page
                page = json.loads(http.get(PATH) or "{}")
    except (*HTTP_ERRORS, ValueError):
        return None
    return Pages(metrics, page if isinstance(page, dict) else {}, expiry)


def _call(client: Client, method: Method[R], request: Message) -> R:
    return client.call(method.name, request, method.response, repeatable=method.repeatable)

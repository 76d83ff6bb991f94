"""Collects the health of a cluster with the connection flags of a command."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from raftkv.cli.framework.connection import endpoints_of_member
from raftkv.cli.framework.failures import CommandError
from raftkv.cli.status.caller import caller_of, resume_command, start_command
from raftkv.client._endpoints import load_tls, parse_endpoints
from raftkv.observability.health.collector import collect, with_closed_ports
from raftkv.observability.health.view import Outage
from raftkv.tools.member_report import fetch_diagnosis, fetch_pages, fetch_report
from raftkv.tools.remedies import remedy

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session
    from raftkv.client import Client
    from raftkv.observability.health.view import ClusterView, Pages, Report, Unreachable
    from raftkv.pb import inspect_pb2

EXIT_DOWN: Final = 7
MAX_TIMEOUT_S: Final = 3.0
"""Per member, even if --command-timeout is longer: a member that is down should not delay the output."""


def view_of(session: Session) -> ClusterView:
    """Raises CommandError if no voter responds, and PermissionDenied if a login is needed."""
    source = _ClientSource(session)
    view = collect(source, session.endpoints)
    if view.members:
        return with_closed_ports(view, source.diagnose)._replace(is_from_member=bool(caller_of(session).service))
    if len(view.unreachable) < len(set(session.endpoints)):
        raise CommandError(
            "only learners responded, and they do not serve the member list", "Specify a voter in --endpoints"
        )
    raise _no_response(session, view.unreachable)


class _ClientSource:
    endpoints_of = staticmethod(endpoints_of_member)

    def __init__(self, session: Session) -> None:
        self._session = session
        self._timeout_s: float = min(session.flag("command-timeout"), MAX_TIMEOUT_S)
        session.client_of(session.endpoints[0])  # prompts for a missing password now, in the main thread

    def fetch(self, endpoint: str) -> Report | Unreachable:
        with self._session.client_of(endpoint, waits=False).with_timeout(self._timeout_s) as client:
            return fetch_report(endpoint, client, lambda: self._pages(client), logs_in=bool(self._session.flag("user")))

    def diagnose(self, endpoint: str) -> inspect_pb2.ClusterResponse | None:
        with self._session.client_of(endpoint, waits=False).with_timeout(self._timeout_s) as client:
            return fetch_diagnosis(client)

    def _pages(self, client: Client) -> Pages | None:
        flag = self._session.flag
        (address,) = parse_endpoints(client.endpoints, prefers_tls=False)
        files = (flag("cacert"), flag("cert"), flag("key"))
        tls = load_tls((address,), *files, not flag("insecure-skip-tls-verify")) if address.is_tls else None
        return fetch_pages(address, tls.loaded.context if tls else None, self._timeout_s)


def _no_response(session: Session, unreachable: Sequence[Unreachable]) -> CommandError:
    leaderless = ", ".join(each.endpoint for each in unreachable if "no leader" in each.error)
    if leaderless:  # etcd, or a member that serves its pages at another address
        return CommandError(
            f"there is no leader at {leaderless}, so it accepts no writes or logins: the quorum is lost, or it is "
            "partitioned from its peers",
            "Start the members that are down, with their data. To check the others too, add them to --endpoints",
            EXIT_DOWN,
        )
    reasons = "; ".join(each.text for each in unreachable)
    hint = remedy(reasons)
    if resume := resume_command(session):
        hint = f"Resume the paused members with `{resume}`, or set --endpoints"
    elif {each.outage for each in unreachable} & {Outage.REFUSED, Outage.STARTING} == {Outage.REFUSED}:
        command = start_command(session)
        start = f" with `{command}`" if command else " (a new one with `raftkv serve`)"
        hint = f"No member is listening there. Start the members{start}, or set --endpoints"
        hint += ". A running member closes its client port while its disk is full or stalled: ask another one"
    return CommandError(f"no member responded. {reasons}", hint)

"""Asks the members of a cluster how they are, all at the same time.

A member is asked at an address of --endpoints if it answers there, else at those that it advertises. So it also works
through a tunnel or a load balancer.
"""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Final

from raftkv.cli.framework.connection import endpoints_of_member
from raftkv.cli.framework.failures import CommandError
from raftkv.cli.framework.session import call
from raftkv.cli.status.caller import start_command
from raftkv.cli.status.pages import read_pages
from raftkv.client import EtcdError, PermissionDenied
from raftkv.client._endpoints import load_tls, parse_endpoints
from raftkv.client._methods import LOCAL_MEMBER_LIST, SETTINGS, STATUS
from raftkv.observability.health.member_page import answer_from
from raftkv.observability.health.view import Answer, NoResponse, Pages, View, view_of
from raftkv.pb import inspect_pb2, rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.tools.remedies import described, remedy

if TYPE_CHECKING:
    import ssl

    from raftkv.cli.framework.session import Session
    from raftkv.client import Client

EXIT_DOWN: Final = 7
LONGEST_S: Final = 3.0
"""For one member, if --command-timeout allows more: a member that is down should not hold up the answer."""


def look(session: Session) -> View:
    """Raises CommandError if no member answers, and PermissionDenied if a login is needed."""
    given = session.endpoints
    responses, silent = _ask_all(session, given)
    if not responses:
        raise _no_response(session, silent)
    # Usually all are of one cluster. If not, the one with most answers is meant, or the first.
    ids = [each.status.header.cluster_id for each in responses]
    cluster_id = max(ids, key=ids.count)
    ours = [each for each in responses if each.status.header.cluster_id == cluster_id]
    lists = [each for each in ours if each.members]
    if not lists:
        raise CommandError("only learners answer, and these do not know the cluster", "Name a voter in --endpoints")
    # The member with the newest log has the newest list.
    members = max(lists, key=lambda each: each.status.raftAppliedIndex).members
    by_id = {each.status.header.member_id: each for each in ours}
    urls = dict.fromkeys(url for each in members if each.ID not in by_id for url in endpoints_of_member(each))
    more, more_silent = _ask_all(session, list(urls))
    for response in more:
        if response.status.header.cluster_id == cluster_id:
            by_id.setdefault(response.status.header.member_id, response)
    why = dict(more_silent)
    silence = {
        each.ID: "; ".join(_why(url, why.get(url, "")) for url in endpoints_of_member(each))
        or "its client URL is unknown; name it in --endpoints"
        for each in members
        if each.ID not in by_id
    }
    strangers = [each for each in responses if each not in ours]
    return view_of(cluster_id, members, by_id, silence, strangers, silent)


def _no_response(session: Session, silent: Sequence[NoResponse]) -> CommandError:
    reasons = "; ".join(_why(*each) for each in silent)
    leaderless = ", ".join(each.endpoint for each in silent if "no leader" in each.why)
    if leaderless:  # etcd, or a member whose pages are at another address
        return CommandError(
            f"there is no leader at {leaderless}, so it takes no writes and no logins: the quorum is lost, or it is "
            "cut off from the other members",
            "Start the members that are down, with their data. To ask the others too, name them in --endpoints",
            EXIT_DOWN,
        )
    hint = remedy(reasons)
    if "connection refused" in reasons.lower():
        command = start_command(session)
        start = f" with `{command}`" if command else " (a new one with `raftkv serve`)"
        hint = (
            f"No member listens there. Start the members{start}, or name others with --endpoints. A member of a "
            "cluster listens as soon as a majority runs"
        )
    return CommandError(f"no member answers. {reasons}", hint)


def _why(url: str, text: str) -> str:
    return text if url in text else f"{url}: {text or 'another member responses there'}"


def _ask_all(session: Session, endpoints: Sequence[str]) -> tuple[list[Answer], list[NoResponse]]:
    if not endpoints:
        return [], []
    given = session.args
    timeout_s = min(given["command-timeout"], LONGEST_S)
    clients = [session.client_of(each).with_timeout(timeout_s) for each in endpoints]  # may ask for a password

    def pages_of(client: Client) -> Pages | None:
        (address,) = parse_endpoints(client.endpoints, prefers_tls=False)
        context: ssl.SSLContext | None = None
        if address.is_tls:
            files = (given["cacert"], given["cert"], given["key"])
            tls = load_tls((address,), *files, not given["insecure-skip-tls-verify"])
            context = tls.loaded.context if tls is not None else None
        return read_pages(address, context, timeout_s)

    def ask(endpoint: str, at: int) -> Answer | NoResponse:
        with clients[at] as client:
            try:
                status = call(client, STATUS, rpc_pb2.StatusRequest())
                # A learner has no list for clients.
                request = rpc_pb2.MemberListRequest(linearizable=False)
                members = () if status.isLearner else tuple(call(client, LOCAL_MEMBER_LIST, request).members)
                settings = _settings(client)
            except PermissionDenied:
                raise
            except EtcdError as failure:
                # A login goes through the log, so it fails without a leader, and at a learner. Pages need none.
                why = described(failure)
                pages = pages_of(client) if given["user"] else None
                return (pages and answer_from(endpoint, pages, why)) or NoResponse(endpoint, why)
            return Answer(endpoint, status, members, pages_of(client), settings)

    with ThreadPoolExecutor(max_workers=min(len(endpoints), 16)) as pool:
        found = list(pool.map(ask, endpoints, range(len(endpoints))))
    return [each for each in found if isinstance(each, Answer)], [
        each for each in found if isinstance(each, NoResponse)
    ]


def _settings(client: Client) -> dict[str, str] | None:
    """None from etcd and from earlier releases. Raises EtcdError."""
    try:
        return {each.name: each.value for each in call(client, SETTINGS, inspect_pb2.SettingsRequest()).settings}
    except EtcdError as failure:
        if failure.code is Code.UNIMPLEMENTED:
            return None
        raise

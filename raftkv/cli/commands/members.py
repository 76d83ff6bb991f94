"""`raftkv member`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

from raftkv.cli.commands.requests import is_serializable, member_id
from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, CommandError
from raftkv.cli.output.gotext import go_bool, quoted
from raftkv.cli.output.stream import Format
from raftkv.client._methods import (
    LOCAL_MEMBER_LIST,
    MEMBER_ADD,
    MEMBER_LIST,
    MEMBER_PROMOTE,
    MEMBER_REMOVE,
    MEMBER_UPDATE,
)
from raftkv.display.escape import visible_line
from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

HEADINGS: Final = ("ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner")


def list_members(session: Session) -> None:
    session.no_arguments()
    out = session.out
    is_local = is_serializable(session.args)
    request = rpc_pb2.MemberListRequest(linearizable=not is_local)
    response = session.call(LOCAL_MEMBER_LIST if is_local else MEMBER_LIST, request)
    rows = [_row(member) for member in response.members]
    if out.form is Format.TABLE:
        from raftkv.cli.output.gotable import table_lines

        out.lines(table_lines(HEADINGS, rows))
        return
    _print(session, response, [", ".join(row) for row in rows], lambda: _show(response))


def _row(member: rpc_pb2.Member) -> tuple[str, ...]:
    return (
        f"{member.ID:x}",
        "started" if member.name else "unstarted",
        member.name,
        ",".join(member.peerURLs),
        ",".join(member.clientURLs),
        go_bool(member.isLearner),
    )


def _print(session: Session, response: Any, lines: Sequence[str], pretty: Callable[[], None] | None = None) -> None:
    """`lines`: the plain text. --hex changes the ids in etcdctl's JSON."""
    out = session.out
    if out.form is Format.JSON and out.is_hex:
        from raftkv.cli.output.gojson import with_hex_ids

        out.json(with_hex_ids(response))
        return
    out.response(response, lambda: out.lines(lines), pretty)


def _show(response: Any) -> None:
    from raftkv.cli.output.pretty import Column, table

    columns = (
        Column("ID", "cyan"),
        Column("NAME", "bold"),
        Column("ROLE"),
        Column("CLIENTS", is_multiline=True),
        Column("PEERS", is_optional=True, is_multiline=True),
    )
    rows = []
    for member in response.members:
        role = "learner" if member.isLearner else "voter"
        state = role if member.name else f"{role}, not started"
        urls = ("\n".join(map(visible_line, each)) for each in (member.clientURLs, member.peerURLs))
        rows.append((f"{member.ID:x}", member.name, state, *urls))
    table(columns, rows)


def add(session: Session) -> None:
    name = session.one_argument("the name of the new member")
    urls = _peer_urls(session)
    response = session.call(MEMBER_ADD, rpc_pb2.MemberAddRequest(peerURLs=urls, isLearner=session.flag("learner")))
    as_learner = " as learner" if response.member.isLearner else ""
    cluster = [
        f"{name if member.ID == response.member.ID else member.name}={url}"
        for member in response.members
        for url in member.peerURLs
    ]
    lines = [
        f"Member {response.member.ID:16x} added{as_learner} to cluster {response.header.cluster_id:16x}",
        "",
        f"ETCD_NAME={quoted(name)}",
        f"ETCD_INITIAL_CLUSTER={quoted(','.join(cluster))}",
        f"ETCD_INITIAL_ADVERTISE_PEER_URLS={quoted(session.flag('peer-urls'))}",
        'ETCD_INITIAL_CLUSTER_STATE="existing"',
    ]
    _print(session, response, lines)


def remove(session: Session) -> None:
    member = _id(session)
    response = session.call(MEMBER_REMOVE, rpc_pb2.MemberRemoveRequest(ID=member))
    _print(session, response, [f"Member {member:16x} removed from cluster {response.header.cluster_id:16x}"])


def update(session: Session) -> None:
    member, urls = _id(session), _peer_urls(session)
    response = session.call(MEMBER_UPDATE, rpc_pb2.MemberUpdateRequest(ID=member, peerURLs=urls))
    _print(session, response, [f"Member {member:16x} updated in cluster {response.header.cluster_id:16x}"])


def promote(session: Session) -> None:
    member = _id(session)
    response = session.call(MEMBER_PROMOTE, rpc_pb2.MemberPromoteRequest(ID=member))
    _print(session, response, [f"Member {member:16x} promoted in cluster {response.header.cluster_id:16x}"])


def _id(session: Session) -> int:
    return member_id(session.one_argument("the member id"))


def _peer_urls(session: Session) -> list[str]:
    urls = session.flag("peer-urls")
    if not urls:
        hint = "For example: --peer-urls http://10.0.0.4:2380"
        raise CommandError("the member's peer URLs are missing", hint, EXIT_BAD_ARGUMENTS)
    return list(urls.split(","))

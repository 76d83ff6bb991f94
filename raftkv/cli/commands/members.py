"""`raftkv member`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from raftkv.cli.base.failures import EXIT_BAD_ARGUMENTS, VerbError
from raftkv.cli.commands.requests import is_serializable
from raftkv.cli.output.gotext import quoted, yes_or_no
from raftkv.cli.output.stream import Format
from raftkv.client._methods import (
    LOCAL_MEMBER_LIST,
    MEMBER_ADD,
    MEMBER_LIST,
    MEMBER_PROMOTE,
    MEMBER_REMOVE,
    MEMBER_UPDATE,
)
from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from raftkv.cli.base.session import Session

HEADINGS: Final = ("ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner")


def list_members(session: Session) -> None:
    session.no_arguments()
    out = session.out
    alone = is_serializable(session.given)
    request = rpc_pb2.MemberListRequest(linearizable=not alone)
    answer = session.call(LOCAL_MEMBER_LIST if alone else MEMBER_LIST, request)
    rows = [_row(member) for member in answer.members]
    if out.form is Format.TABLE:
        from raftkv.cli.output.gotable import table_lines

        out.lines(table_lines(HEADINGS, rows))
        return
    _print(session, answer, [", ".join(row) for row in rows])


def _row(member: rpc_pb2.Member) -> tuple[str, ...]:
    return (
        f"{member.ID:x}",
        "started" if member.name else "unstarted",
        member.name,
        ",".join(member.peerURLs),
        ",".join(member.clientURLs),
        yes_or_no(member.isLearner),
    )


def _print(session: Session, answer: Any, lines: list[str]) -> None:
    """`lines`: the plain text. --hex changes the ids in etcdctl's JSON."""
    out = session.out
    if out.form is Format.JSON and out.is_hex:
        from raftkv.cli.output.gojson import with_hex_ids

        out.json(with_hex_ids(answer))
        return
    out.answer(answer, lambda: out.lines(lines), lambda: _show(answer) if answer is not None else None)


def _show(answer: Any) -> None:
    from raftkv.cli.output.pretty import Column, table

    columns = (
        Column("ID", "cyan"),
        Column("NAME", "bold"),
        Column("ROLE"),
        Column("CLIENTS"),
        Column("PEERS", may_go=True),
    )
    rows = []
    for member in answer.members:
        role = "learner" if member.isLearner else "voter"
        state = role if member.name else f"{role}, not started"
        rows.append((f"{member.ID:x}", member.name, state, "\n".join(member.clientURLs), "\n".join(member.peerURLs)))
    table(columns, rows)


def add(session: Session) -> None:
    name = session.one_argument("the name of the new member")
    urls = _peer_urls(session)
    answer = session.call(MEMBER_ADD, rpc_pb2.MemberAddRequest(peerURLs=urls, isLearner=session.flag("learner")))
    as_learner = " as learner" if answer.member.isLearner else ""
    cluster = [
        f"{name if member.ID == answer.member.ID else member.name}={url}"
        for member in answer.members
        for url in member.peerURLs
    ]
    lines = [
        f"Member {answer.member.ID:16x} added{as_learner} to cluster {answer.header.cluster_id:16x}",
        "",
        f"ETCD_NAME={quoted(name)}",
        f"ETCD_INITIAL_CLUSTER={quoted(','.join(cluster))}",
        f"ETCD_INITIAL_ADVERTISE_PEER_URLS={quoted(session.flag('peer-urls'))}",
        'ETCD_INITIAL_CLUSTER_STATE="existing"',
    ]
    _say(session, answer, *lines)


def remove(session: Session) -> None:
    member = _id(session)
    answer = session.call(MEMBER_REMOVE, rpc_pb2.MemberRemoveRequest(ID=member))
    _say(session, answer, f"Member {member:16x} removed from cluster {answer.header.cluster_id:16x}")


def update(session: Session) -> None:
    member, urls = _id(session), _peer_urls(session)
    answer = session.call(MEMBER_UPDATE, rpc_pb2.MemberUpdateRequest(ID=member, peerURLs=urls))
    _say(session, answer, f"Member {member:16x} updated in cluster {answer.header.cluster_id:16x}")


def promote(session: Session) -> None:
    member = _id(session)
    answer = session.call(MEMBER_PROMOTE, rpc_pb2.MemberPromoteRequest(ID=member))
    _say(session, answer, f"Member {member:16x} promoted in cluster {answer.header.cluster_id:16x}")


def _say(session: Session, answer: Any, *lines: str) -> None:
    out = session.out
    if out.is_pretty:
        out.lines(lines)
    else:
        _print(session, answer, list(lines))


def _id(session: Session) -> int:
    return member_id(session.one_argument("the id of the member"))


def member_id(text: str) -> int:
    """Raises VerbError."""
    try:
        number = int(text, 16) if text.isalnum() and not text.lower().startswith("0x") else -1
    except ValueError:
        number = -1
    if not 0 <= number < 2**64:
        hint = "Ids are hexadecimal, as in `raftkv member list`"
        raise VerbError(f"{text!r} is not the id of a member", hint, EXIT_BAD_ARGUMENTS)
    return number


def _peer_urls(session: Session) -> list[str]:
    urls = session.flag("peer-urls")
    if not urls:
        hint = "Write for example --peer-urls http://10.0.0.4:2380"
        raise VerbError("the peer URLs of the member are missing", hint, EXIT_BAD_ARGUMENTS)
    return list(urls.split(","))

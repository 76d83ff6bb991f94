"""`raftkv endpoint`, `alarm`, `defrag`, `move-leader` and `downgrade`."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from raftkv.cli.commands.requests import member_id
from raftkv.cli.framework.connection import endpoints_of_member
from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_FAILED, CommandError, exit_code, print_error
from raftkv.cli.framework.session import call
from raftkv.cli.output.gotext import duration, go_bool, quoted
from raftkv.cli.output.stdio import write_stderr
from raftkv.cli.output.stream import Format
from raftkv.client import EtcdError, PermissionDenied
from raftkv.client._methods import (
    CHANGE_ALARM,
    DEFRAGMENT,
    GET_ALARMS,
    HASH_KV,
    MEMBER_LIST,
    MOVE_LEADER,
    RANGE,
    STATUS,
    Method,
)
from raftkv.display.units import milliseconds, size
from raftkv.errors import require_linux
from raftkv.pb import rpc_pb2
from raftkv.tools.remedies import described, remedy

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

T = TypeVar("T")

DOWNGRADE: Final = Method(b"/etcdserverpb.Maintenance/Downgrade", rpc_pb2.DowngradeResponse)


def _chosen(session: Session) -> tuple[str, ...]:
    """The endpoints to query individually."""
    if not session.flag("cluster"):
        return session.endpoints
    response = session.call(MEMBER_LIST, rpc_pb2.MemberListRequest(linearizable=True))
    return tuple(url for member in response.members for url in endpoints_of_member(member))


def _query_each(session: Session, what: str, query: Callable[[str], T]) -> tuple[list[tuple[str, T]], int]:
    """The responses with their endpoints, and the exit code. Failures are reported on stderr."""
    found, code = [], 0
    for endpoint in _chosen(session):
        try:
            found.append((endpoint, query(endpoint)))
        except EtcdError as failure:
            code = max(code, exit_code(str(failure), EXIT_FAILED))
            print_error(f"{endpoint}: cannot {what}: {described(failure)}", remedy(str(failure)))
    return found, code


def _print_rows(session: Session, headings: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Plain text, or the table of etcdctl."""
    if session.out.form is Format.TABLE:
        from raftkv.cli.output.gotable import table_lines

        session.out.lines(table_lines(headings, rows))
    else:
        session.out.lines(", ".join(row) for row in rows)


# --- endpoint health --------------------------------------------------------------------------------------------------


class Health(NamedTuple):
    endpoint: str
    took_s: float
    error: str
    """Empty: healthy."""

    def as_json(self) -> dict[str, Any]:
        fields = {"endpoint": self.endpoint, "health": not self.error, "took": duration(self.took_s)}
        return fields | ({"error": self.error} if self.error else {})


def health(session: Session) -> int:
    from concurrent.futures import ThreadPoolExecutor

    endpoints = _chosen(session)
    clients = [session.client_of(endpoint) for endpoint in endpoints]  # may prompt for a password
    with ThreadPoolExecutor(max_workers=min(len(endpoints), 16) or 1) as pool:
        found = list(pool.map(_health_of, endpoints, clients))
    _print_health(session, found)
    unhealthy = [each for each in found if each.error]
    if not unhealthy:
        return 0
    session.out.flush()
    print_error("unhealthy cluster", remedy(unhealthy[0].error))
    return EXIT_FAILED


def _health_of(endpoint: str, client: Any) -> Health:
    """A member is healthy if it can serve a linearizable read and no alarm is active."""
    started = time.monotonic()
    error = ""
    try:
        call(client, RANGE, rpc_pb2.RangeRequest(key=b"health"))
    except PermissionDenied as rejection:
        if "permission denied" not in str(rejection):
            error = described(rejection)
    except EtcdError as failure:
        error = described(failure)
    took_s = time.monotonic() - started
    if not error:
        try:
            alarms = call(client, GET_ALARMS, rpc_pb2.AlarmRequest()).alarms
        except EtcdError:
            error = "Unable to fetch the alarm list"
        else:
            if alarms:
                names = (rpc_pb2.AlarmType.Name(each.alarm) for each in alarms)
                error = "Active Alarm(s): " + "".join(f"{name} " for name in names)
    return Health(endpoint, took_s, error)


def _print_health(session: Session, found: Sequence[Health]) -> None:
    out = session.out
    if out.form in (Format.JSON, Format.NATIVE_JSON):
        out.json([each.as_json() for each in found])
    elif out.form is Format.FIELDS:
        for each in found:
            out.line(f'"Endpoint" : {quoted(each.endpoint)}')
            out.line(f'"Health" : {go_bool(not each.error)}')
            out.line(f'"Took" : {duration(each.took_s)}')
            out.line(f'"Error" : {each.error}')
            out.line()
    elif out.form is Format.TABLE:
        rows = [(each.endpoint, go_bool(not each.error), duration(each.took_s), each.error) for each in found]
        _print_rows(session, ("endpoint", "health", "took", "error"), rows)
    elif out.is_pretty:
        from raftkv.cli.output.pretty import Column, table

        columns = (Column("ENDPOINT", "bold"), Column("HEALTH"), Column("TOOK", is_number=True))
        table(columns, [(each.endpoint, each.error or "healthy", milliseconds(each.took_s)) for each in found])
    else:
        for each in found:
            if each.error:
                out.flush()
                write_stderr(f"{each.endpoint} is unhealthy: failed to commit proposal: {each.error}\n")
            else:
                took = duration(each.took_s)
                out.line(f"{each.endpoint} is healthy: successfully committed proposal: took = {took}")


# --- endpoint status and hashkv ---------------------------------------------------------------------------------------

_STATUS_HEADINGS: Final = (
    "endpoint",
    "ID",
    "version",
    "storage version",
    "db size",
    "in use",
    "percentage not in use",
    "quota",
    "is leader",
    "is learner",
    "raft term",
    "raft index",
    "raft applied index",
    "errors",
    "downgrade target version",
    "downgrade enabled",
)


def status(session: Session) -> int:
    def query(endpoint: str) -> rpc_pb2.StatusResponse:
        return call(session.client_of(endpoint), STATUS, rpc_pb2.StatusRequest())

    found, code = _query_each(session, "get the status", query)
    out = session.out
    if out.is_pretty:
        _show_status(found)
    elif out.form is Format.FIELDS:
        from raftkv.cli.output.fields import status_lines

        for endpoint, response in found:
            out.lines(status_lines(endpoint, response, out.is_hex))
    elif out.form in (Format.JSON, Format.NATIVE_JSON):
        _print_json(session, "Status", found)
    else:
        _print_rows(session, _STATUS_HEADINGS, [_status_row(*each) for each in found])
    return code


def _status_row(endpoint: str, response: rpc_pb2.StatusResponse) -> tuple[str, ...]:
    unused = 100 - response.dbSizeInUse * 100 // response.dbSize if response.dbSize else 0
    return (
        endpoint,
        f"{response.header.member_id:x}",
        response.version,
        response.storageVersion,
        size(response.dbSize),
        size(response.dbSizeInUse),
        f"{unused}%",
        size(response.dbSizeQuota),
        go_bool(response.leader == response.header.member_id),
        go_bool(response.isLearner),
        str(response.raftTerm),
        str(response.raftIndex),
        str(response.raftAppliedIndex),
        ", ".join(response.errors),
        response.downgradeInfo.targetVersion,
        go_bool(response.downgradeInfo.enabled),
    )


def _show_status(found: Iterable[tuple[str, rpc_pb2.StatusResponse]]) -> None:
    from raftkv.cli.output.pretty import EMPTY, Column, table

    columns = (
        Column("ENDPOINT", "bold"),
        Column("ROLE"),
        Column("TERM", is_number=True),
        Column("INDEX", is_number=True),
        Column("SIZE", is_number=True),
        Column("ERRORS", "red", is_optional=True, hides_if_empty=True),
        Column("VERSION", is_optional=True),
        Column("IN USE", is_number=True, is_optional=True),
        Column("ID", "cyan", is_optional=True),
    )
    rows: list[tuple[str, ...]] = []
    for endpoint, response in found:
        is_leader = response.leader == response.header.member_id
        rows.append(
            (
                endpoint,
                "learner" if response.isLearner else "leader" if is_leader else "follower",
                str(response.raftTerm),
                str(response.raftIndex),
                size(response.dbSize),
                ", ".join(response.errors) or EMPTY,
                response.version,
                size(response.dbSizeInUse),
                f"{response.header.member_id:x}",
            )
        )
    table(columns, rows)


def _print_json(session: Session, name: str, found: Sequence[tuple[str, Any]]) -> None:
    out = session.out
    if out.form is Format.NATIVE_JSON:
        from raftkv.cli.output.native_json import hex_id, of_response

        out.json(
            [
                {"endpoint": endpoint, "member_id": hex_id(response.header.member_id)} | of_response(response)
                for endpoint, response in found
            ]
        )
        return
    from raftkv.cli.output.gojson import fields_of

    out.json([{"Endpoint": endpoint, name: fields_of(response)} for endpoint, response in found] or None)


def hash_kv(session: Session) -> int:
    def query(endpoint: str) -> rpc_pb2.HashKVResponse:
        return call(session.client_of(endpoint), HASH_KV, rpc_pb2.HashKVRequest(revision=session.flag("rev")))

    found, code = _query_each(session, "get the hash", query)
    out = session.out
    if out.form in (Format.JSON, Format.NATIVE_JSON):
        _print_json(session, "HashKV", found)
    elif out.form is Format.FIELDS:
        from raftkv.cli.output.fields import hash_lines

        for endpoint, response in found:
            out.lines(hash_lines(endpoint, response, out.is_hex))
    else:
        rows = [(endpoint, str(response.hash), str(response.hash_revision)) for endpoint, response in found]
        if out.is_pretty:
            from raftkv.cli.output.pretty import Column, table

            table((Column("ENDPOINT", "bold"), Column("HASH"), Column("REVISION", is_number=True)), rows)
        else:
            _print_rows(session, ("endpoint", "hash", "hash_revision"), rows)
    return code


# --- alarm, defrag ----------------------------------------------------------------------------------------------------


def list_alarms(session: Session) -> None:
    session.no_arguments()
    _print_alarms(session, session.call(GET_ALARMS, rpc_pb2.AlarmRequest()))


def disarm(session: Session) -> None:
    session.no_arguments()
    active = session.call(GET_ALARMS, rpc_pb2.AlarmRequest())
    cleared = rpc_pb2.AlarmResponse(header=active.header)
    for each in active.alarms:
        request = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.DEACTIVATE, memberID=each.memberID, alarm=each.alarm)
        response = session.call(CHANGE_ALARM, request)
        cleared.header.CopyFrom(response.header)
        cleared.alarms.extend(response.alarms)
    _print_alarms(session, cleared)


def _print_alarms(session: Session, response: rpc_pb2.AlarmResponse) -> None:
    out = session.out

    def simple() -> None:
        for each in response.alarms:
            out.line(f"memberID:{each.memberID} alarm:{rpc_pb2.AlarmType.Name(each.alarm)}")

    def pretty() -> None:
        if not response.alarms:
            out.note("There are no active alarms.")
            return
        from raftkv.cli.output.pretty import Column, table

        rows = [(rpc_pb2.AlarmType.Name(each.alarm), f"{each.memberID:x}") for each in response.alarms]
        table((Column("ALARM", "bold red"), Column("MEMBER", "cyan")), rows)

    out.response(response, simple, pretty)


def _defragment_stopped(session: Session) -> None:
    from raftkv.cli.commands import defrag

    if not session.flag("data-dir") or session.flag("cluster"):
        raise CommandError("to defragment a stopped member, use --data-dir without --cluster", code=EXIT_BAD_ARGUMENTS)
    defrag.run(session)


def defragment(session: Session) -> int:
    if session.args.has("data-dir") or session.args.has("wal-dir"):
        require_linux("--data-dir")
        _defragment_stopped(session)
        return 0

    def query(endpoint: str) -> float:
        started = time.monotonic()
        call(session.client_of(endpoint), DEFRAGMENT, rpc_pb2.DefragmentRequest())
        took_s = time.monotonic() - started
        if session.out.form is not Format.NATIVE_JSON:
            session.out.line(f"Finished defragmenting etcd member[{endpoint}]. took {duration(took_s)}")
            with suppress(BrokenPipeError):  # the remaining members must still be defragmented
                session.out.flush()
        return took_s

    found, code = _query_each(session, "defragment", query)
    if session.out.form is Format.NATIVE_JSON:
        session.out.json([{"endpoint": endpoint, "took_s": took_s} for endpoint, took_s in found])
    return code


# --- move-leader, downgrade -------------------------------------------------------------------------------------------


def move_leader(session: Session) -> None:
    target = member_id(session.one_argument("the id of the new leader"))
    last_failure: EtcdError | None = None
    session.call(STATUS, rpc_pb2.StatusRequest())  # waits for any member, so that one that is down delays nothing
    for endpoint in session.endpoints:
        client = session.client_of(endpoint, waits=False)
        try:
            response = call(client, STATUS, rpc_pb2.StatusRequest())
        except EtcdError as failure:
            last_failure = failure
            continue
        if response.leader == response.header.member_id:
            break
    else:
        if last_failure is not None:
            raise last_failure
        hint = "None of these members is the leader. List all members in --endpoints"
        raise CommandError(f"no leader endpoint given at [{' '.join(session.endpoints)}]", hint, EXIT_BAD_ARGUMENTS)
    moved = call(client, MOVE_LEADER, rpc_pb2.MoveLeaderRequest(targetID=target))
    session.out.result(moved, f"Leadership transferred from {response.leader:x} to {target:x}")


def validate_downgrade(session: Session) -> None:
    _downgrade(session, rpc_pb2.DowngradeRequest.VALIDATE, "validate", _version(session))


def enable_downgrade(session: Session) -> None:
    _downgrade(session, rpc_pb2.DowngradeRequest.ENABLE, "enable", _version(session))


def cancel_downgrade(session: Session) -> None:
    session.no_arguments()
    _downgrade(session, rpc_pb2.DowngradeRequest.CANCEL, "cancel", "")


def _version(session: Session) -> str:
    version = session.one_argument("the target version, such as 3.6")
    if not version:
        raise CommandError("the version is empty", "For example: 3.6", EXIT_BAD_ARGUMENTS)
    return version


def _downgrade(
    session: Session, action: rpc_pb2.DowngradeRequest.DowngradeAction.ValueType, name: str, version: str
) -> None:
    response = session.call(DOWNGRADE, rpc_pb2.DowngradeRequest(action=action, version=version))
    session.out.result(response, f"Downgrade {name} success, cluster version {response.version}")

"""The mapping from internal errors to etcd's codes and texts (contract section 9).

Errors that a client can trigger are tested in tests/contract. This module covers the rest, and the table's
completeness.
"""

from __future__ import annotations

import pytest

from raftkv.api import errors
from raftkv.api.errors import Status, status_of
from raftkv.rpc.codes import Code
from raftkv.server import errors as node
from raftkv.state.apply import errors as apply
from raftkv.state.auth import errors as auth
from raftkv.state.membership import errors as membership
from tests.support.error_rows import BY_CALL, BY_NAME, BY_TABLE, ROWS

HARD_TO_TRIGGER: dict[str, Exception] = {
    "ErrGRPCMemberExist": membership.MemberExists(),
    "ErrGRPCRequestTooManyRequests": node.TooManyRequests(),
    "ErrGRPCLeaderChanged": node.LeaderChanged(),
    "ErrGRPCStopped": node.Stopped(),
    "ErrGRPCTimeout": node.RequestTimedOut(),
    "ErrGRPCTimeoutDueToLeaderFail": node.TimedOutByLeaderFailure(),
    "ErrGRPCTimeoutDueToConnectionLost": node.TimedOutByConnectionLoss(),
    "ErrGRPCTimeoutWaitAppliedIndex": node.ApplyLags(),
}
SECOND_CAUSES: dict[str, Exception] = {
    "ErrGRPCMemberNotFound": membership.MemberRemoved(),
    "ErrGRPCMemberNotEnoughStarted": membership.ImpossibleChange(),
    "ErrGRPCNoLeader": node.NoLeader(),
}


@pytest.mark.parametrize(("name", "error"), (HARD_TO_TRIGGER | SECOND_CAUSES).items())
def test_error_has_etcds_code_and_text(name: str, error: Exception) -> None:
    """ER-01, G-52, G-55, G-56."""
    row = BY_NAME[name]
    assert status_of(error) == (row.code.value[0], row.text)


@pytest.mark.parametrize(
    ("error", "code", "text"),
    [
        (node.ProposalLost(), Code.UNKNOWN, "raft proposal dropped"),
        (node.NotPrimaryLessor(), Code.UNKNOWN, "not a primary lessor"),
        (node.TransferTooSlow(), Code.UNKNOWN, "etcdserver: request timed out, leader transfer took too long"),
        (node.NoLeaderInTime(), Code.DEADLINE_EXCEEDED, "context deadline exceeded"),
        (node.Forwarded(Code.NOT_FOUND, "the leader's text"), Code.NOT_FOUND, "the leader's text"),
        (RuntimeError("any other text"), Code.UNKNOWN, "any other text"),
        (RuntimeError(), Code.UNKNOWN, "RuntimeError"),
    ],
)
def test_error_without_a_row_in_etcds_table(error: Exception, code: Code, text: str) -> None:
    """G-54, G-57, L-26, MT-43, ER-04."""
    assert status_of(error) == (code, text)


def test_every_error_that_can_reach_a_client_is_mapped() -> None:
    families = (apply.ApplyError, auth.AuthError, membership.MembershipError)
    kinds = {kind for family in families for kind in family.__subclasses__()}
    kinds |= {kind for kind in vars(node).values() if isinstance(kind, type) and issubclass(kind, node.NodeError)}
    # No client waits for a member to publish itself, and the leader has already translated a forwarded error.
    # The text of QuotaExceeded depends on its prefix.
    assert (
        kinds - {membership.DataDirectoryChanged, node.NodeError, node.Forwarded, apply.QuotaExceeded}
        <= errors._BY_TYPE.keys()
    )


def test_raftkvs_texts_match_etcds_table() -> None:
    ours = {(int(row.code), row.text): name for name, row in vars(errors).items() if isinstance(row, Status)}
    etcds = {(row.code.value[0], row.text): row for row in ROWS}
    extra = {name for status, name in ours.items() if status not in etcds and status[1].startswith("etcdserver: ")}
    assert extra == {"TRANSFER_TOO_SLOW", "UNKNOWN_METHOD"}
    assert {status for status, row in etcds.items() if row.made in (BY_CALL, BY_TABLE)} <= ours.keys()
    in_test_downgrade = {"ErrGRPCClusterVersionUnavailable"}
    assert {row.name for row in ROWS if row.made == BY_TABLE} == HARD_TO_TRIGGER.keys() | in_test_downgrade

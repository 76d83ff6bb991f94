"""Who may call each method on the peer URLs. test_who_may_call.py has the other ports, and the pages."""

import ast
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import grpc
import pytest

import raftkv
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.server.transport import protocol
from tests.cluster.peer_calls import call, claim
from tests.support.patience import PATIENCE_S

ANYBODY, MEMBER, RESTORE_JOB = "anybody", "a member", "the restore Job"
AT_MEMBER_URL = "the process at a member's peer URL"
REPAIRING_MEMBER = "a member, while both repair their data"

METHODS = {
    "Vouch": ANYBODY,
    "Members": ANYBODY,
    "Probe": AT_MEMBER_URL,
    "Replace": AT_MEMBER_URL,
    "Messages": MEMBER,
    "Forward": MEMBER,
    "Inspect": MEMBER,
    "ShareEvents": MEMBER,
    "OpenCopy": MEMBER,
    "ReadCopy": MEMBER,
    "CloseCopy": MEMBER,
    "StateHashes": MEMBER,
    "Ballot": MEMBER,
    "HashContent": MEMBER,
    "Diverged": MEMBER,
    "Salvage": REPAIRING_MEMBER,  # see tests/unit/server/repair/test_startup.py
    "BeginRestore": RESTORE_JOB,  # see tests/e2e/statefulset/test_restore.py
    "WriteRestore": RESTORE_JOB,
    "FinishRestore": RESTORE_JOB,
}

PUBLIC_FIELDS = {"cluster_id", "member_id", "members"}
"""As in `member list`."""
PLACE_FIELDS = {"removed", "met", "leader", "committed", "token_id", "began_empty", "instance_id"}
"""What a process needs to find out whether it is a member, and which list is the newest."""


def test_every_method_is_in_the_proto_file_and_has_an_entry():
    assert set(METHODS) == set(peer_pb2.DESCRIPTOR.services_by_name["Peer"].methods_by_name)
    served = set()
    for path in Path(raftkv.__file__).parent.rglob("*.py"):
        if "Service(protocol.SERVICE)" in (text := path.read_text()):
            calls = [each for each in ast.walk(ast.parse(text)) if isinstance(each, ast.Call)]
            adding = [each for each in calls if getattr(each.func, "attr", "") in ("unary", "server_stream", "bidi")]
            served |= {ast.literal_eval(each.args[0]) for each in adding}
    assert served == set(METHODS)


@pytest.mark.parametrize("method", METHODS)
def test_a_stranger_is_served_only_what_is_for_anybody(shared_cluster, method):
    callee, caller, _ = shared_cluster.members
    for metadata in ((), claim(shared_cluster, caller, callee)):
        response = call(callee, method, metadata)
        if METHODS[method] == ANYBODY:
            assert isinstance(response, bytes)
        elif METHODS[method] in (RESTORE_JOB, REPAIRING_MEMBER):
            assert response.code() is grpc.StatusCode.UNIMPLEMENTED
        else:
            assert response.details().startswith(protocol.TEXT_UNPROVEN if metadata else protocol.TEXT_PROTOCOL)


def test_a_member_without_data_has_no_page_on_its_peer_port(new_cluster):
    waiting = new_cluster().members[0]
    waiting.spawn()
    waiting.wait_logged("this member has no data, waiting")
    for path in ("/metrics", "/livez", "/members"):
        with closing(HTTPConnection("127.0.0.1", waiting.peer_port, timeout=PATIENCE_S)) as connection:
            connection.request("GET", path)
            assert connection.getresponse().status == 503


def test_a_stranger_learns_only_about_the_membership(shared_cluster):
    callee, caller, _ = shared_cluster.members
    assert set(peer_pb2.MembersResponse.DESCRIPTOR.fields_by_name) == PUBLIC_FIELDS | PLACE_FIELDS
    for each in peer_pb2.MembersResponse.FromString(call(callee, "Members")).members:
        assert {field.name for field, _ in each.ListFields()} <= set(rpc_pb2.Member.DESCRIPTOR.fields_by_name)
    request = peer_pb2.MembersRequest(with_data_ids=True).SerializeToString()
    assert protocol.TEXT_UNPROVEN in call(callee, "Members", claim(shared_cluster, caller, callee), request).details()

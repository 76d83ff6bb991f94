"""A member's root password changes only the cluster that it is meant for, wherever its entry is in the log."""

import pytest

from raftkv.server.root_login import enabling_requests
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.results import Response
from raftkv.state.auth.store import ROOT
from raftkv.version import PROTOCOL_VERSION
from tests.unit.state.apply.auth_requests import add_user, as_user, change_password, delete_role, delete_user, disable
from tests.unit.state.apply.support import Machine, Request, delete, grant, put

FIRST = (Kind.INITIAL_ROOT, b"first hash")
LATE = (Kind.INITIAL_ROOT, b"late hash")
EARLIER = {
    "a cluster version": [(Kind.CLUSTER_VERSION, PROTOCOL_VERSION.encode())],
    "a deleted key": [put(b"k"), delete(b"k")],
    "a lease": [grant(1)],
    "a user": [add_user(ROOT)],
    "another password": [FIRST],
    "a changed password": [FIRST, as_user(ROOT, change_password(ROOT))],
    "auth disable": [FIRST, as_user(ROOT, disable())],
    "a deleted root": [FIRST, as_user(ROOT, disable()), delete_user(ROOT), delete_role(ROOT)],
}


def auth_state(machine: Machine) -> tuple[bool, int, bytes | None]:
    auth = machine.applier.machines.auth
    user = auth.user(ROOT)
    return auth.enabled, auth.revision, None if user is None else user.password


def test_the_first_password_wins(machine: Machine) -> None:
    machine.apply(FIRST, LATE)
    assert auth_state(machine) == (True, 4, b"first hash")


@pytest.mark.parametrize("earlier", EARLIER.values(), ids=EARLIER)
def test_a_late_request_changes_nothing(machine: Machine, earlier: list[Request]) -> None:
    assert all(isinstance(each, Response) for each in machine.apply(*earlier))
    before = auth_state(machine)
    machine.apply(LATE)
    assert auth_state(machine) == before


@pytest.mark.parametrize("earlier", EARLIER.values(), ids=EARLIER)
def test_the_enabling_requests_do_all_or_nothing(machine: Machine, earlier: list[Request]) -> None:
    requests = enabling_requests(machine.applier.machines.auth, b"own hash")
    machine.apply(*earlier)
    was_enabled, _, _ = before = auth_state(machine)
    machine.apply(*requests)
    is_enabled, _, password = after = auth_state(machine)
    assert after == before if was_enabled else (is_enabled, password) == (True, b"own hash")

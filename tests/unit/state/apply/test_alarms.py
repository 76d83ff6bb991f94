"""Raising, listing and disarming alarms through the log: AL-01 to AL-06."""

from __future__ import annotations

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.state.apply.alarms import CORRUPT, NOSPACE
from raftkv.storage.backend.schema import pack_alarm
from tests.unit.state.apply.support import Machine, alarm, disarm, raise_alarm

NONE = rpc_pb2.NONE
GET = rpc_pb2.AlarmRequest.GET


def listed(machine: Machine, alarm_type: int = NONE) -> list[tuple[int, int]]:
    return alarms_in(machine.apply(alarm(GET, alarm_type, member_id=999))[0])


def alarms_in(result: tuple[int, bytes]) -> list[tuple[int, int]]:
    response = rpc_pb2.AlarmResponse.FromString(result[1])
    return [(each.memberID, each.alarm) for each in response.alarms]


def test_raising_an_alarm_twice_changes_nothing(machine: Machine) -> None:
    """AL-03: both responses list it."""
    results = machine.apply(raise_alarm(NOSPACE, 2**64 - 1), raise_alarm(NOSPACE, 2**64 - 1))
    assert [alarms_in(result) for result in results] == [[(2**64 - 1, NOSPACE)]] * 2
    assert listed(machine) == [(2**64 - 1, NOSPACE)]


@pytest.mark.parametrize("alarm_type", [NONE, 17])
def test_alarm_of_type_none_is_ignored(machine: Machine, alarm_type: int) -> None:
    """AL-03."""
    assert alarms_in(machine.apply(raise_alarm(alarm_type))[0]) == []
    assert listed(machine) == []


def test_disarming_needs_the_right_member_and_type(machine: Machine) -> None:
    """AL-04."""
    machine.apply(raise_alarm(NOSPACE, 1))
    for request in (disarm(NOSPACE, 2), disarm(CORRUPT, 1), disarm(NONE, 1), disarm(NOSPACE, 0)):
        assert alarms_in(machine.apply(request)[0]) == []
    assert listed(machine) == [(1, NOSPACE)]
    assert alarms_in(machine.apply(disarm(NOSPACE, 1))[0]) == [(1, NOSPACE)]
    assert listed(machine) == []


def test_alarm_records_whether_a_member_or_a_client_raised_it(machine: Machine) -> None:
    """A member disarms an alarm when its cause has gone, but only if a member has raised it. An alarm of a client stays
    until a client disarms it."""
    by_member = peer_pb2.AlarmOrigin(by_member=True).SerializeToString()
    kind, message = raise_alarm(NOSPACE, 2)
    machine.apply(raise_alarm(NOSPACE, 1), (kind, message + by_member))
    assert listed(machine) == [(1, NOSPACE), (2, NOSPACE)]
    assert [machine.alarms.raised_by_member(each, NOSPACE) for each in (1, 2, 3)] == [False, True, False]
    machine.backend.commit()
    machine.die()
    assert [machine.alarms.raised_by_member(each, NOSPACE) for each in (1, 2, 3)] == [False, True, False]
    machine.apply(disarm(NOSPACE, 1), disarm(NOSPACE, 2))
    assert [machine.alarms.raised_by_member(each, NOSPACE) for each in (1, 2)] == [False, False]


def test_an_alarm_of_the_first_release_stays_until_a_client_disarms_it(machine: Machine) -> None:
    """That release stored nothing with it, and never disarmed one itself."""
    txn = machine.backend.begin_write()
    machine.backend.tables.alarms.put(txn, pack_alarm(1, NOSPACE), b"")
    machine.backend.commit()
    machine.die()
    assert listed(machine) == [(1, NOSPACE)]
    assert not machine.alarms.raised_by_member(1, NOSPACE)

"""Each condition of the rotation, for the first of three voters. in_process/test_rotation.py has real members."""

from types import SimpleNamespace

import pytest

from raftkv.server.cluster.rotation import CATCHING_UP, Rotation

FULL = "the disk is full"


class Links(dict):
    def __iter__(self):
        return iter(self.values())


def rotation_of(voters=(1, 2, 3), able=(2, 3), **core):
    links = Links({each: SimpleNamespace(peer_id=each, can_apply=each in able, last_index=10) for each in range(2, 6)})
    core = SimpleNamespace(**{"lead": 2, "is_leader": False, "applied": 9} | core)
    return Rotation(SimpleNamespace(core=core, voters=lambda: voters), links)


@pytest.mark.parametrize(
    ("facts", "obstacles", "why"),
    [
        pytest.param({}, [""], "", id="lagging alone is no reason"),
        pytest.param({}, [FULL], FULL, id="the others can serve"),
        pytest.param({"applied": 10}, [FULL], FULL, id="even if nothing is missing yet"),
        pytest.param({"able": (2,)}, [FULL], "", id="only a minority can serve"),
        pytest.param({"able": (2, 4)}, [FULL], "", id="learners do not count"),
        pytest.param({"voters": (1, 2, 3, 4)}, [FULL], "", id="half is no majority"),
        pytest.param({}, [FULL, "", ""], CATCHING_UP, id="it has space, and lacks entries"),
        pytest.param({"applied": 10}, [FULL, ""], "", id="it has caught up"),
        pytest.param({"lead": 0, "applied": 10}, [FULL, ""], CATCHING_UP, id="without a leader it cannot tell"),
        pytest.param({"lead": 1, "is_leader": True}, [FULL, ""], "", id="a leader lacks no entries"),
    ],
)
def test_whether_a_member_is_out_of_rotation(facts, obstacles, why):
    rotation = rotation_of(**facts)
    for each in obstacles:
        rotation.update(each)
    assert rotation.why_out.partition(",")[0] == why


def test_only_changes_are_logged(caplog):
    caplog.set_level("INFO")
    rotation = rotation_of(applied=10)
    for obstacle in ("", FULL, FULL, "", ""):
        rotation.update(obstacle)
    closing, reopening = caplog.records
    assert (closing.kv["reason"], reopening.message) == (FULL, "reopening the client ports")

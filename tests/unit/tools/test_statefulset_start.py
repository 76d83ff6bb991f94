"""The settings of a pod, and when it sets its data aside. The responses of its peers are made up."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Final

import pytest

from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.errors import StartError, UsageError
from raftkv.pb.peer_pb2 import MemberRecord, MembersResponse
from raftkv.server.bootstrap.data_dir import DirectoryLock, Ids
from raftkv.server.repair.identity import SavedIdentity, write_identity
from raftkv.storage.wal.records import ORIGIN
from raftkv.storage.wal.wal import Wal
from raftkv.system.member_paths import MemberPaths
from raftkv.tools.statefulset.leftover import former_dir, was_removed
from raftkv.tools.statefulset.start import EXISTING, Pod, prepare, settings

ENVIRON: Final = {"RAFTKV_STATEFULSET": "kv", "RAFTKV_PEER_URL": "http://127.0.0.1{ordinal}:2380", "ETCD_NAME": "kv-2"}
CLUSTER, OTHER_CLUSTER = 100, 200
OWN_ID, NEW_ID = 12, 22
IDS: Final = Ids(OWN_ID, CLUSTER, 1)


def url(ordinal: int) -> str:
    return f"http://127.0.0.1{ordinal}:2380"


def member(member_id: int, *, started: bool = True, learner: bool = False) -> MemberRecord:
    """The last digit of its id is its ordinal."""
    name = f"kv-{member_id % 10}" if started else ""
    return MemberRecord(ID=member_id, name=name, peerURLs=[url(member_id % 10)], isLearner=learner)


def view(*more: MemberRecord, leader: int = 10, removed: Sequence[int] = (), cluster: int = CLUSTER) -> MembersResponse:
    members = [member(10), member(11), *more]
    return MembersResponse(cluster_id=cluster, members=members, leader=leader, removed=removed)


ADDED: Final = member(NEW_ID, started=False, learner=True)
REMOVED: Final = view(removed=[OWN_ID])
VOTER: Final = view(member(OWN_ID))


# --- settings


@pytest.mark.parametrize(
    ("members", "ordinals", "may_found"),
    [
        ("", [0, 1, 2], True),
        ("kv-0 kv-1\n  kv-2 kv-3", [0, 1, 2, 3], True),
        ("kv-0", [0, 2], False),
        ("kv-0 kw-1 kv-2", [0, 2], False),
    ],
)
def test_members_become_the_initial_cluster(members: str, ordinals: list[int], may_found: bool, tmp_path: Path) -> None:
    pod = Pod.from_environment(ENVIRON | {"MEMBERS": members})
    expected = ",".join(f"kv-{each}={url(each)}" for each in ordinals)
    assert settings(pod, {"ETCD_INITIAL_CLUSTER": "a=http://a:1"}, tmp_path) == {"ETCD_INITIAL_CLUSTER": expected}
    assert asyncio.run(prepare(pod, config_of(tmp_path), None)) == ({} if may_found else EXISTING)


@pytest.mark.parametrize("name", ["", "kv", "kv-01", "kv-2-0", "other-2"])
def test_a_name_without_an_ordinal_is_rejected(name: str) -> None:
    with pytest.raises(UsageError, match="not a pod of the StatefulSet kv"):
        Pod.from_environment(ENVIRON | {"ETCD_NAME": name})


def test_any_key_of_the_root_secret_requires_a_password(tmp_path: Path) -> None:
    pod, variable = Pod.from_environment(ENVIRON), "ETCD_INITIAL_ROOT_PASSWORD_FILE"
    assert variable not in settings(pod, {}, tmp_path / "missing")
    (tmp_path / "..data").mkdir()
    assert variable not in settings(pod, {}, tmp_path)
    (tmp_path / "misnamed").touch()
    assert settings(pod, {}, tmp_path)[variable] == str(tmp_path / "password")
    assert settings(pod, {variable: "/own"}, tmp_path)[variable] == "/own"


# --- the decision

LEFT_OVER: Final = {
    "the leader has removed it": {0: REMOVED},
    "only another leftover pod lists it": {0: REMOVED, 3: view(member(OWN_ID), leader=0)},
}
IN_USE: Final = {
    "nobody responds": {},
    "a new member was added in a cluster with the same id": {0: view(ADDED)},
    "a new member was added in another cluster": {0: view(ADDED, cluster=OTHER_CLUSTER)},
    "it is a voter": {0: VOTER},
    "it has joined and has not published yet": {0: view(member(OWN_ID, started=False, learner=True))},
    "the leader has not applied its addition yet": {0: view()},
    "there is no leader, so it may have the best data": {0: view(ADDED, leader=0, removed=[OWN_ID])},
    "only a follower says so": {1: view(ADDED, removed=[OWN_ID])},
    "another cluster has removed the same id": {0: view(removed=[OWN_ID], cluster=OTHER_CLUSTER)},
    "an earlier cluster with the same ids has a leader too": {
        1: VOTER,
        3: view(member(13), ADDED, leader=13, removed=[OWN_ID]),
    },
}


@pytest.mark.parametrize("case", [*LEFT_OVER, *IN_USE])
def test_data_is_left_over_only_if_a_leader_says_so(case: str) -> None:
    views = {url(ordinal): each for ordinal, each in (LEFT_OVER | IN_USE)[case].items()}
    assert was_removed(IDS, views) == (case in LEFT_OVER)


# --- the volume


@pytest.fixture
def peers(monkeypatch: pytest.MonkeyPatch) -> dict[str, MembersResponse]:
    """What each peer URL responds."""
    responses: dict[str, MembersResponse] = {}

    async def ask_peers(urls: Collection[str], _tls: object) -> dict[str, MembersResponse | str]:
        return {each: responses.get(each, "down") for each in urls}

    monkeypatch.setattr("raftkv.tools.statefulset.start.ask_peers", ask_peers)
    return responses


def config_of(volume: Path, *flags: str) -> Config:
    return load([f"--data-dir={volume / 'data'}", *flags], {})


def with_data(volume: Path, *flags: str, ids: Ids = IDS) -> Config:
    """Like the data of the first releases, it has no identity file."""
    config = config_of(volume, *flags)
    MemberPaths(config.data_dir).member.mkdir(parents=True)
    config.wal_dir.mkdir()
    Wal.create(config.wal_dir, ids.encode(), base=ORIGIN, unsafe_no_fsync=True).close()
    return config


def start(config: Config) -> dict[str, str]:
    return asyncio.run(prepare(Pod.from_environment(ENVIRON), config, None))


def test_a_pod_that_has_set_data_aside_never_founds_a_cluster(tmp_path: Path, peers: dict) -> None:
    config = with_data(tmp_path)
    peers[url(0)] = REMOVED
    assert start(config) == EXISTING
    assert not config.data_dir.exists()
    assert [each.name for each in former_dir(config).glob("*/*")] == ["member"]
    peers.clear()
    assert start(config) == EXISTING


def test_a_leader_with_the_same_cluster_id_must_know_this_member(tmp_path: Path, peers: dict) -> None:
    config = with_data(tmp_path)
    peers[url(0)] = view()
    with pytest.raises(StartError, match="kv-0 has led a different cluster"):
        start(config)
    peers[url(1)] = view(member(OWN_ID), leader=11)  # so the first was deposed
    assert start(config) == {}


def test_a_leader_that_members_lacks_is_asked_too(tmp_path: Path, peers: dict) -> None:
    config = with_data(tmp_path)
    peers[url(0)] = peers[url(4)] = view(member(14), leader=14, removed=[OWN_ID])
    start(config)
    assert not config.has_data()


@pytest.mark.parametrize("corrupt", [("wal",), ("identity",), ("wal", "identity")])
def test_either_copy_of_the_ids_is_enough(tmp_path: Path, peers: dict, corrupt: tuple[str, ...]) -> None:
    config = with_data(tmp_path)
    write_identity(config.data_dir, SavedIdentity(IDS, "", ()))
    files = {"wal": next(config.wal_dir.glob("*.wal")), "identity": MemberPaths(config.data_dir).identity}
    for each in corrupt:
        files[each].write_bytes(b"garbage" * 100)
    peers[url(0)] = view(ADDED, removed=[OWN_ID])
    start(config)
    assert config.has_data() == (len(corrupt) == 2)


@pytest.mark.parametrize("flag", ["--force-new-cluster", "--wal-dir={volume}/wal"])
def test_data_stays_with_these_settings(tmp_path: Path, peers: dict, flag: str) -> None:
    config = with_data(tmp_path, flag.format(volume=tmp_path))
    peers[url(0)] = REMOVED
    assert start(config) == {}
    assert config.data_dir.exists()


def test_data_stays_while_another_process_uses_it(tmp_path: Path, peers: dict) -> None:
    config = with_data(tmp_path)
    peers[url(0)] = REMOVED
    lock = DirectoryLock(MemberPaths(config.data_dir).member)
    with pytest.raises(StartError, match="in use"):
        start(config)
    lock.release()
    assert config.has_data()


def test_only_a_leader_at_its_own_url_shows_another_cluster(tmp_path: Path, peers: dict) -> None:
    config = with_data(tmp_path)
    peers[url(0)] = view(leader=0, cluster=OTHER_CLUSTER)
    peers[url(1)] = view(member(15), leader=15, cluster=OTHER_CLUSTER)  # an address that a stranger has got
    assert start(config) == {}

    peers[url(0)] = view(cluster=OTHER_CLUSTER, removed=[OWN_ID])
    for _ in ("while it responds", "when it is down"):
        with pytest.raises(StartError, match="kv-0 has led a different cluster"):
            start(config)
        peers.clear()
    peers[url(0)] = VOTER
    assert start(config) == {}
    peers.clear()
    assert start(config) == {}
    assert config.has_data()


FORMER: Final = {
    "voter": (0, view(member(OWN_ID), removed=[32]), CLUSTER, True),
    "left over again": (0, view(removed=[32, OWN_ID]), CLUSTER, True),
    "data of another cluster": (0, view(member(OWN_ID), removed=[32]), OTHER_CLUSTER, False),
    "data of an earlier cluster with the same id": (0, VOTER, CLUSTER, False),
    "the same, left over again": (0, REMOVED, CLUSTER, False),
    "no leader": (1, view(member(OWN_ID), removed=[32]), CLUSTER, False),
    "learner": (0, view(member(OWN_ID, learner=True), removed=[32]), CLUSTER, False),
    "not started": (0, view(member(OWN_ID, started=False), removed=[32]), CLUSTER, False),
}


@pytest.mark.parametrize("case", FORMER)
def test_former_data_is_deleted_only_if_this_cluster_has_removed_it(tmp_path: Path, peers: dict, case: str) -> None:
    ordinal, response, former_cluster, is_deleted = FORMER[case]
    earlier = with_data(tmp_path, ids=Ids(32, former_cluster, 1))
    former_dir(earlier).mkdir()
    former = earlier.data_dir.rename(former_dir(earlier) / "earlier")
    peers[url(ordinal)] = response
    start(with_data(tmp_path))
    assert former.exists() != is_deleted

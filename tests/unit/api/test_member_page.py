"""GET /raftkv/member: a member's view of itself and its peers."""

import json
import os
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.api.http import member_page
from raftkv.api.http.router import Pages
from raftkv.raft.progress import ProgressState
from raftkv.raft.rawnode import PeerStatus, Status
from raftkv.raft.types import ConfState, Role
from raftkv.rpc.http_exchange import HttpExchange
from raftkv.rpc.http_guard import Guard
from raftkv.server.conditions import Conditions
from raftkv.server.repair.history import History, Repair
from raftkv.state.apply.alarms import CORRUPT
from raftkv.state.membership.members import Member
from raftkv.version import RAFTKV_VERSION

OWN, OTHER, AWAY = 0x8E9E05C52164694D, 0xA1, 0xB2


def link(peer_id: int, **fields: Any) -> SimpleNamespace:
    plain = {
        "url": f"http://peer-{peer_id:x}:2380",
        "up": True,
        "up_since_s": 90.0,
        "version": "0.1.0",
        "console_url": "http://m2:2379/console",
        "rtt_s": 0.0004321987,
        "median_rtt_s": 0.0005,
        "fault": "unstable",
        "not_serving": {},
        "disconnects": 1,
        "lost": 2,
        "sent_bytes": 3000,
    }
    return SimpleNamespace(peer_id=peer_id, **plain | fields)


class Members(list):
    def get(self, member_id: int) -> Member | None:
        return next((each for each in self if each.id == member_id), None)


def node(**status: Any) -> Any:
    """A fake leader of three members, one of which is disconnected."""
    plain: dict[str, Any] = {
        "id": OWN,
        "role": Role.LEADER,
        "term": 4,
        "vote": OWN,
        "lead": OWN,
        "committed": 120,
        "applied": 119,
        "last_index": 121,
        "conf_state": ConfState(voters=(OTHER, AWAY, OWN)),
        "lead_transferee": 0,
        "uncommitted_bytes": 0,
        "saves_in_flight": 0,
        "pending_reads": 0,
        "progress": {OTHER: PeerStatus(118, 120, ProgressState.REPLICATE, False, True, 1, 70)},
    }
    links = [link(OTHER), link(AWAY, up=False, up_since_s=None, version="")]
    return SimpleNamespace(
        config=SimpleNamespace(name="m1", quota_backend_bytes=None, console="off", request_timeout_s=7.0),
        loop=None,
        member_id=OWN,
        cluster_id=0xC,
        is_learner=False,
        auth=SimpleNamespace(enabled=True),
        root_login=SimpleNamespace(is_unenforced=False),
        conditions=Conditions(),
        applier=SimpleNamespace(index=120),
        store=SimpleNamespace(current_revision=77),
        linearizable=None,
        postponed=SimpleNamespace(work=[]),
        quota_keeper=SimpleNamespace(obstacle=None),
        backend=SimpleNamespace(size_bytes=8192, in_use_bytes=4096),
        alarms=SimpleNamespace(active=lambda: [(AWAY, CORRUPT)]),
        members=Members([Member(OTHER, ("http://m2:2380",), "m2", ("http://m2:2379",))]),
        peer_manager=SimpleNamespace(links=links, instance_id=0xFEED),
        contacts=SimpleNamespace(is_silent=lambda _link, _now: False),
        named_members=SimpleNamespace(apart=[]),
        split_cluster=SimpleNamespace(witnesses=list),
        samples=SimpleNamespace(recent_sync_p99_s=lambda: 0.004),
        scrubber=SimpleNamespace(last_finished_s=0.0),
        repairs=History({}, (Repair(1.8e9, "wal", "m2", 4096, 0.5),)),
        now=lambda: 100.5,
        raft_status=lambda: Status(**plain | status),
    )


def fetch(node: Any, method: str = "GET", probe: bool = False) -> tuple[int, Any]:
    responses: list[tuple[int, Any]] = []
    exchange = HttpExchange(
        method,
        "/raftkv/member",
        [("host", "localhost:2379")],
        b"",
        "",
        None,
        lambda status, headers, body: responses.append((status, (dict(headers), body))),
    )
    pages = Pages(node, Guard(), {})
    (pages.handle_probe if probe else pages.handle)(exchange)
    [(status, (headers, body))] = responses
    if status == 200:
        assert headers["content-type"] == "application/json"
        return status, json.loads(body)
    return status, body


def test_page_of_a_leader() -> None:
    status, page = fetch(node())
    assert status == 200
    peers = page.pop("peers")
    assert page == {
        "name": "m1",
        "id": "8e9e05c52164694d",
        "cluster_id": "c",
        "instance_id": "feed",
        "version": RAFTKV_VERSION,
        "role": "leader",
        "is_learner": False,
        "is_serving": True,
        "conditions": {},
        "term": 4,
        "vote": "8e9e05c52164694d",
        "leader": "8e9e05c52164694d",
        "commit_index": 120,
        "applied_index": 120,
        "last_index": 121,
        "revision": 77,
        "db": {"size_bytes": 8192, "in_use_bytes": 4096, "quota_bytes": None},
        "members_of_twin_cluster": [],
        "members_apart": [],
        "is_open_despite_root_password": False,
        "requires_login": True,
        "recent_sync_p99_s": 0.004,
        "defragmentation_error": None,
        "postponed_for_disk_space": [],
        "alarms": [{"member": "b2", "alarm": "CORRUPT"}],
        "members": [
            {
                "id": "a1",
                "name": "m2",
                "peer_urls": ["http://m2:2380"],
                "client_urls": ["http://m2:2379"],
                "is_learner": False,
            }
        ],
        "supervisor": None,
        "last_scrub_time_s": None,
        "repairs": [
            {
                "time_s": 1.8e9,
                "part": "wal",
                "source": "m2",
                "size_bytes": 4096,
                "took_s": 0.5,
                "lost_history_before": 0,
            }
        ],
    }
    assert peers[0] == {
        "id": "a1",
        "name": "m2",
        "url": "http://peer-a1:2380",
        "version": "0.1.0",
        "console_url": "http://m2:2379/console",
        "connected_for_s": 10.5,
        "is_silent": False,
        "rtt_s": 0.000432,
        "mean_rtt_s": 0.0005,
        "fault": "unstable",
        "not_serving": {},
        "disconnects": 1,
        "lost_messages": 2,
        "sent_bytes": 3000,
        "progress": {
            "state": "replicate",
            "match_index": 118,
            "next_index": 120,
            "is_learner": False,
            "is_active": True,
            "inflight_messages": 1,
            "inflight_bytes": 70,
        },
    }


def test_disconnected_peer_has_no_round_trip_time() -> None:
    """A measurement from a closed connection would be stale."""
    away = fetch(node())[1]["peers"][1]
    assert (away["name"], away["connected_for_s"], away["rtt_s"], away["mean_rtt_s"]) == ("", None, None, None)
    assert away["progress"] is None


def test_the_last_words_of_a_silent_peer_are_left_out() -> None:
    member = node()
    member.contacts.is_silent = lambda link, _now: link.peer_id == OTHER
    member.peer_manager.links[0].not_serving = {"starting": "this member is starting"}
    assert [(each["is_silent"], each["not_serving"]) for each in fetch(member)[1]["peers"]] == [(True, {}), (False, {})]


def test_a_follower_without_a_leader() -> None:
    page = fetch(node(role=Role.PRE_CANDIDATE, lead=0, vote=0, progress={}))[1]
    assert (page["role"], page["leader"], page["vote"]) == ("pre-candidate", None, None)
    assert all(peer["progress"] is None for peer in page["peers"])


def test_a_link_that_has_not_measured_yet() -> None:
    member = node()
    member.peer_manager.links = [link(OTHER, rtt_s=None, median_rtt_s=0.0)]
    [peer] = fetch(member)[1]["peers"]
    assert (peer["rtt_s"], peer["mean_rtt_s"]) == (None, None)


def test_it_is_on_the_metrics_urls_and_read_only() -> None:
    """H-08: as the other pages."""
    assert fetch(node(), probe=True)[0] == 200
    assert fetch(node(), method="POST")[0] == 405


@pytest.mark.parametrize(
    ("cgroup", "is_main_process", "expected"),
    [
        ("0::/system.slice/etcd.service\n", True, "systemd:etcd"),
        ("0::/system.slice/ssh.service\n", False, None),
        ("0::/user.slice/user-1.slice/user@1.service/app.slice/raftkv.service\n", True, None),
    ],
)
def test_the_systemd_unit_is_named_only_if_systemctl_would_start_the_member(
    cgroup, is_main_process, expected, tmp_path, monkeypatch
) -> None:
    (tmp_path / "cgroup").write_text(cgroup)
    monkeypatch.setattr(member_page, "_CGROUPS", tmp_path / "cgroup")
    monkeypatch.setenv("SYSTEMD_EXEC_PID", str(os.getpid() if is_main_process else 1))
    assert member_page.supervisor.__wrapped__() == expected

"""GET /raftkv/member: this member's view of itself and its peers, in JSON. `raftkv cluster status` reads it.

It shows local state only and contacts no peer. Ids are strings in hex, as etcdctl prints them:
JavaScript and jq would round such large numbers. It needs no login, so it has no paths and no settings but the quota.
"""

from __future__ import annotations

import json
import os
import re
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from raftkv.api.http.request import JSON, Request
from raftkv.config.env_files import without_comment
from raftkv.observability.health.commands import SUPERVISOR_VARIABLE, SYSTEMD
from raftkv.pb import rpc_pb2
from raftkv.version import RAFTKV_VERSION

if TYPE_CHECKING:
    from raftkv.raft.rawnode import PeerStatus
    from raftkv.server.node import Node
    from raftkv.server.transport.link import Link

PATH: Final = "/raftkv/member"
_CGROUPS: Final = Path("/proc/self/cgroup")
_SYSTEM_UNIT: Final = re.compile(r":/system\.slice/([\w.-]+)\.service$", re.MULTILINE)


def serve(node: Node, request: Request) -> None:
    request.respond(200, JSON, json.dumps(describe(node), separators=(",", ":")).encode())


def describe(node: Node) -> dict[str, Any]:
    """The page as a dictionary. Sizes in bytes, times in seconds. None (null in JSON) means unknown or absent."""
    status = node.raft_status()
    return {
        "name": node.config.name,
        "id": _hex(node.member_id),
        "cluster_id": _hex(node.cluster_id),
        "instance_id": f"{node.peer_manager.instance_id:x}",
        "version": RAFTKV_VERSION,
        "role": status.role.value,
        "is_learner": node.is_learner,
        "is_serving": node.conditions.allowed.ready,
        "conditions": node.conditions.describe(),
        "term": status.term,
        "vote": _hex(status.vote),
        "leader": _hex(status.lead),
        "commit_index": status.committed,
        "applied_index": node.applier.index,
        "last_index": status.last_index,
        "revision": node.store.current_revision,
        "db": {
            "size_bytes": node.backend.size_bytes,
            "in_use_bytes": node.backend.in_use_bytes,
            "quota_bytes": node.config.quota_backend_bytes,
        },
        "alarms": [
            {"member": _hex(member_id), "alarm": rpc_pb2.AlarmType.Name(alarm)}  # type: ignore[arg-type]
            for member_id, alarm in node.alarms.active()
        ],
        "peers": [_peer(node, link, status.progress.get(link.peer_id)) for link in node.peer_manager.links],
        "members": [
            {
                "id": _hex(each.id),
                "name": each.name,
                "peer_urls": each.peer_urls,
                "client_urls": each.client_urls,
                "is_learner": each.is_learner,
            }
            for each in node.members
        ],
        "members_of_twin_cluster": [_hex(each) for each in node.split_cluster.witnesses()],
        "members_apart": node.named_members.apart,
        "recent_sync_p99_s": node.samples.recent_sync_p99_s(),
        "defragmentation_error": node.quota_keeper.obstacle,
        "postponed_for_disk_space": [each.value for each in node.postponed.work],
        "requires_login": node.auth.enabled,
        "is_open_despite_root_password": node.root_login.is_unenforced,
        "supervisor": supervisor(),
        "last_scrub_time_s": round(node.scrubber.last_finished_s, 3) or None,
        "repairs": [each._asdict() for each in node.repairs.recent],
    }


@cache
def supervisor() -> str | None:
    """The supervisor that started this process, in the form that `observability.health` parses."""
    if named := without_comment(os.environ.get(SUPERVISOR_VARIABLE, "")):
        return named
    # Every descendant of a service is in its cgroup, but only the main process is what `systemctl start` starts.
    if os.environ.get("SYSTEMD_EXEC_PID") != str(os.getpid()):
        return None
    try:
        unit = _SYSTEM_UNIT.search(_CGROUPS.read_text("utf-8", "replace"))
    except OSError:
        return None
    return f"{SYSTEMD}:{unit[1]}" if unit else None


def _peer(node: Node, link: Link, progress: PeerStatus | None) -> dict[str, Any]:
    member, is_silent = node.members.get(link.peer_id), node.contacts.is_silent(link, node.now())
    return {
        "id": _hex(link.peer_id),
        "name": member.name if member is not None else "",
        "url": link.url,
        "version": link.version,
        "console_url": link.console_url,
        "connected_for_s": None if link.up_since_s is None else round(node.now() - link.up_since_s, 3),
        "is_silent": is_silent,
        # Only while connected: old round-trip times would look current.
        "rtt_s": round(link.rtt_s, 6) if link.up and link.rtt_s is not None else None,
        # A median, under the name by which 0.7.0 sends and reads it.
        "mean_rtt_s": round(link.median_rtt_s, 6) if link.up and link.rtt_s is not None else None,
        "fault": link.fault,
        "not_serving": {} if link.up and is_silent else link.not_serving,  # its last words may be outdated
        "disconnects": link.disconnects,
        "lost_messages": link.lost,
        "sent_bytes": link.sent_bytes,
        "progress": None if progress is None else _progress(progress),
    }


def _progress(progress: PeerStatus) -> dict[str, Any]:
    """The peer's replication progress. Only the leader tracks it."""
    return {
        "state": progress.state.value,
        "match_index": progress.match,
        "next_index": progress.next,
        "is_learner": progress.is_learner,
        "is_active": progress.recent_active,
        "inflight_messages": progress.inflight_msgs,
        "inflight_bytes": progress.inflight_bytes,
    }


def _hex(member_id: int) -> str | None:
    """0 stands for no member."""
    return f"{member_id:x}" if member_id else None

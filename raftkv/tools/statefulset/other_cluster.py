"""Keeps a pod from serving while another pod of its StatefulSet leads a different cluster.

The Service would spread the clients over both. Nothing shows which data is wanted, so none is touched. The volume
records where the other leader was seen: otherwise this cluster would take over as soon as the other one restarts.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from raftkv.errors import StartError
from raftkv.server.checked_file import read_checked, write_checked
from raftkv.server.transport.protocol import TEXT_NO_DATA
from raftkv.tools.statefulset.peers import leaders, views

if TYPE_CHECKING:
    from pathlib import Path

    from raftkv.config.model import Config
    from raftkv.tools.statefulset.peers import Responses
    from raftkv.tools.statefulset.pods import Pods


class OtherCluster(StartError):
    """This pod's member must not run."""


def recorded(config: Config) -> list[str]:
    """The peer URLs at which another leader was seen."""
    return read_checked(_record(config)) or []


def forget(config: Config) -> None:
    _record(config).unlink(missing_ok=True)


def check(config: Config, pods: Pods, cluster_id: int, member_id: int, responses: Responses) -> None:
    """The ids are those of this pod's data. Raises OtherCluster and OSError."""
    same_id = {url: each for url, each in views(responses).items() if each.cluster_id == cluster_id}
    # Two clusters that were founded at the same size have the same id, but neither knows the other's later members.
    ours = {url for url, view in same_id.items() if member_id in {*view.removed, *(each.ID for each in view.members)}}
    if not ours.isdisjoint(leaders(responses)):
        ours |= same_id.keys()  # a deposed leader may not have heard of this member yet
    emptied = {url for url, each in responses.items() if each == TEXT_NO_DATA}
    others = sorted({*recorded(config), *leaders(responses)} - ours - emptied)
    if not others:
        forget(config)
        return
    with suppress(OSError):  # a full disk is no reason to serve
        write_checked(_record(config), others)
    ordinal = pods.ordinal_at(others[:1])
    other = others[0] if ordinal is None else pods.name(ordinal)
    raise OtherCluster(
        f"this pod has the data of cluster {cluster_id:x}, but {other} has led a different cluster",
        "Nothing was changed. Decide which of the two to keep. For each pod with the data that you do not want, run "
        "`kubectl delete pvc/data-POD pod/POD`. The new pods then join the cluster that you keep",
    )


def _record(config: Config) -> Path:
    return config.data_dir.with_name("other-cluster")

"""What a member's pod does before `raftkv serve`: it works out the settings, and prepares its volume."""

from __future__ import annotations

import logging
import re
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.config.root_password import FILE_VARIABLE
from raftkv.errors import UsageError
from raftkv.server.security.tls import load_tls
from raftkv.server.transport.protocol import TEXT_NO_DATA
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import contents, exists, is_directory
from raftkv.tools.statefulset import other_cluster
from raftkv.tools.statefulset.leftover import former_dir, ids_in, tidy_volume
from raftkv.tools.statefulset.peers import ask_peers
from raftkv.tools.statefulset.plan import NotYet, earlier_claims_error
from raftkv.tools.statefulset.pods import MAX_SIZE, Pods

if TYPE_CHECKING:
    from collections.abc import Mapping

    from raftkv.config.model import Config
    from raftkv.tools.statefulset.kubernetes import Kubernetes

_log = logging.getLogger(__name__)

ROOT_SECRET: Final = Path("/etc/raftkv/root")
EXISTING: Final = {"ETCD_INITIAL_CLUSTER_STATE": "existing"}
_DEFAULT_SIZE: Final = 3


class Pod(NamedTuple):
    pods: Pods
    ordinal: int
    members: tuple[int, ...]
    """The ordinals in MEMBERS."""
    strangers: tuple[str, ...]
    """The names in MEMBERS that no pod of this StatefulSet has."""
    restore_from: str
    restore_url: str
    """Where the restore Job is called back."""

    @classmethod
    def from_environment(cls, environ: Mapping[str, str]) -> Pod:
        """Raises UsageError."""
        pods, name = Pods.from_environment(environ), environ.get("ETCD_NAME", "")
        ordinal = _ordinal(pods, name)
        if ordinal is None:
            raise UsageError(
                f"ETCD_NAME is {name!r}, which is not a pod of the StatefulSet {pods.statefulset}",
                f"Set it to the name of the pod, such as {pods.name(0)}",
            )
        names = environ.get("MEMBERS", "").split() or map(pods.name, range(_DEFAULT_SIZE))
        found = {each: _ordinal(pods, each) for each in names}
        members = tuple(each for each in found.values() if each is not None)
        strangers = tuple(each for each in found if found[each] is None)
        source, job_url = environ.get("RAFTKV_RESTORE_FROM", ""), environ.get("RAFTKV_RESTORE_URL", "")
        return cls(pods, ordinal, members, strangers, source, job_url)

    @property
    def may_found(self) -> bool:
        """Otherwise its idea of the first members may differ from that of the other pods."""
        return self.ordinal in self.members and not self.strangers

    @property
    def peer_urls(self) -> list[str]:
        """Of the pods to ask. Pod 0 is a member at every size."""
        return [self.pods.peer_url(each) for each in sorted({0, *self.members} - {self.ordinal})]


def _ordinal(pods: Pods, name: str) -> int | None:
    match = re.fullmatch(f"{re.escape(pods.statefulset)}-(0|[1-9][0-9]*)", name)
    return None if match is None else int(match[1])


def settings(pod: Pod, environ: Mapping[str, str], root_secret: Path = ROOT_SECRET) -> dict[str, str]:
    """The variables that Kubernetes cannot set: it expands none in a ConfigMap, and cannot test for a Secret."""
    ordinals = dict.fromkeys((*pod.members, pod.ordinal) if pod.may_found else (0, *pod.members, pod.ordinal))
    found = {"ETCD_INITIAL_CLUSTER": ",".join(f"{pod.pods.name(each)}={pod.pods.peer_url(each)}" for each in ordinals)}
    # Any key counts, so that a member with a misnamed one stops instead of serving without a password. Names
    # with two dots are the kubelet's own, which an empty Secret has too.
    if is_directory(root_secret) and any(not each.name.startswith("..") for each in root_secret.iterdir()):
        found[FILE_VARIABLE] = environ.get(FILE_VARIABLE) or str(root_secret / "password")
    return found


async def prepare(pod: Pod, config: Config, kubernetes: Kubernetes | None) -> dict[str, str]:
    """Returns more variables for `raftkv serve`. Raises StartError and OSError."""
    if pod.strangers:
        _log.warning("ignoring names in MEMBERS that are not pods", extra={"kv": {"names": pod.strangers}})
    if "config-file" in config.given:  # the member would ignore the variables
        return {}
    try:
        await _check_volume(pod, config, kubernetes)
    except OSError as failure:  # the member can repair its data, or explain why not
        _log.warning("failed to check for the data of a former member", extra={"kv": {"reason": str(failure)}})
    may_found = pod.may_found and not exists(former_dir(config))
    is_founding = may_found and config.initial_cluster_state != "existing" and _is_empty(config)
    # Founders ask each other for data, but nobody can ask a claim without a pod.
    unasked = [each for each in range(MAX_SIZE) if each not in pod.members]
    if is_founding and kubernetes is not None and (found := kubernetes.earlier_claims(unasked)):
        raise earlier_claims_error(pod.pods, found)
    if not pod.restore_from:
        return {} if may_found else EXISTING
    if pod.ordinal == 0:
        # Imported here, because it is slow to import and few starts need it.
        from raftkv.tools.statefulset.restore_receiver import receive_restore, remove_scratch

        remove_scratch(config)
        if is_founding:
            await receive_restore(config, pod.restore_from, pod.restore_url, pod.peer_urls)
    return EXISTING


async def _check_volume(pod: Pod, config: Config, kubernetes: Kubernetes | None) -> None:
    ids = ids_in(config.data_dir, config.wal_dir)
    if ids is None or config.force_new_cluster:
        other_cluster.forget(config)
        return
    # All that there may be, since MEMBERS does not follow `kubectl scale`.
    ordinals = {pod.pods.peer_url(each): each for each in range(MAX_SIZE) if each != pod.ordinal}
    responses = await ask_peers(ordinals, load_tls(config).to_peers)
    for url in other_cluster.recorded(config):
        with suppress(NotYet):  # without the API, the claim may still exist
            if kubernetes is not None and url in ordinals and not kubernetes.claim(ordinals[url]):
                responses[url] = TEXT_NO_DATA
    other_cluster.check(config, pod.pods, ids.cluster_id, ids.member_id, responses)
    tidy_volume(config, ids, responses)


def _is_empty(config: Config) -> bool:
    """Files without a WAL count too: the member may be able to repair them."""
    member = MemberPaths(config.data_dir).member
    return not config.has_data() and not (exists(member) and contents(member))

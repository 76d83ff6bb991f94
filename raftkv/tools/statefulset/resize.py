"""Changes the members, from within a pod, to those of the pods 0 to `replicas` - 1.

A pod adds only itself, and only while it has no data. Any pod removes the members beyond `replicas`, also one that was
killed before it could leave. No state is kept: each change follows a new reading of the member list and of `replicas`.
So several pods may do the same work, and a change whose outcome is unknown needs no special case.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from raftkv.client import Client, EtcdError, NotFound, PermissionDenied
from raftkv.client._starting import not_waiting_for_start
from raftkv.config.urls import Url
from raftkv.errors import StartError
from raftkv.tools.statefulset.peers import leaders, views
from raftkv.tools.statefulset.plan import next_to_leave
from raftkv.tools.statefulset.pods import MAX_SIZE
from raftkv.tools.statefulset.view import login_needed, look

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.config.model import Config
    from raftkv.pb import peer_pb2
    from raftkv.tools.statefulset.kubernetes import Kubernetes
    from raftkv.tools.statefulset.peers import Responses
    from raftkv.tools.statefulset.start import Pod

_log = logging.getLogger(__name__)

CONNECT_S: Final = 2.0


def explain(failure: Exception) -> str:
    return str(login_needed(failure) if isinstance(failure, PermissionDenied) else failure)


class Resize:
    """Its methods raise StartError and EtcdError."""

    def __init__(self, pod: Pod, config: Config, kubernetes: Kubernetes) -> None:
        self._pods = pod.pods
        self._ordinal = pod.ordinal
        self._config = config
        self._kubernetes = kubernetes

    def follow(self, replicas: int, responses: Responses) -> None:
        """The responses of the peer URLs show whether a change is due, so that most calls need no login."""
        if self._ordinal >= MAX_SIZE:
            raise StartError(f"a cluster has at most {MAX_SIZE} members", "Scale the StatefulSet down")
        own = views(responses).get(self._pods.peer_url(self._ordinal))
        if own is not None:
            if any(0 < replicas <= each for each in self._ordinals(own)):
                self._remove_surplus()
        elif self._ordinal < replicas and not self._config.has_data():
            for url, leader in leaders(responses).items():
                if self._ordinal not in self._ordinals(leader):
                    self._join(url, replicas)

    def leave(self) -> None:
        """For a pod that stops. Returns when it is no member, or is to stay one."""
        if 0 < self._kubernetes.replicas() <= self._ordinal:  # the scale-down may have been taken back
            self._remove_surplus(until_left=True)

    def obstacle(self) -> str:
        """Why this pod could not change the members. Empty if it could."""
        try:
            with self._connect([self._client_url(self._pods.peer_url(self._ordinal))]) as client:
                client.auth.users()  # changes nothing, but needs root too
        except (StartError, EtcdError) as failure:
            return explain(failure)
        return ""

    def _ordinals(self, response: peer_pb2.MembersResponse) -> set[int]:
        return {ordinal for each in response.members if (ordinal := self._pods.ordinal_at(each.peerURLs)) is not None}

    def _join(self, leader_url: str, replicas: int) -> None:
        with self._connect([self._client_url(leader_url)]) as client:
            member = client.members.add(self._pods.peer_url(self._ordinal), learner=True)
        _log.info("added this pod as a learner", extra={"kv": {"member_id": f"{member.id:x}", "replicas": replicas}})

    def _remove_surplus(self, *, until_left: bool = False) -> None:
        endpoints = [self._client_url(self._pods.peer_url(each)) for each in sorted({0, self._ordinal})]
        while True:
            view = look(self._pods, endpoints, self._connect)
            if until_left and self._ordinal not in view.members:
                return
            replicas = self._kubernetes.replicas()  # again, because members that hang have taken seconds
            ordinal = next_to_leave(view, replicas) if replicas else None
            if ordinal is None:
                return
            member = view.members[ordinal]
            # Through a member that stays, since one that is removed may stop before it responds.
            staying = [url for each in view.up if each < replicas for url in view.members[each].client_urls]
            with self._connect(staying or endpoints) as client, suppress(NotFound):  # another pod was faster
                client.members.remove(member.id)
                fields = {"pod": self._pods.name(ordinal), "member_id": f"{member.id:x}", "replicas": replicas}
                _log.info("removed a member beyond the StatefulSet's replicas", extra={"kv": fields})

    def _client_url(self, peer_url: str) -> str:
        return str(replace(self._config.advertise_client_urls[0], host=Url.parse(peer_url).host))

    def _connect(self, endpoints: Sequence[str]) -> Client:
        """One certificate serves clients and peers. It and the password are read again, since their Secrets change."""
        files, root = self._config.peer_tls, self._config.root_password
        try:
            client = Client(
                endpoints,
                user=None if root is None else "root",
                password=None if root is None else replace(root).read(),  # a copy has not cached it
                ca=files.trusted_ca_file or None,
                cert=files.cert_file or None,
                key=files.key_file or None,
                connect_timeout=CONNECT_S,
            )
        except ValueError as failure:
            raise StartError(str(failure)) from failure
        return not_waiting_for_start(client)

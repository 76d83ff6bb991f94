"""Maintenance.Downgrade: always rejected, because raftkv has no older storage version to return to.

It writes one storage format and advertises one version, so no target version is valid and a downgrade never runs. The
request is checked in etcd's order, so that clients see the same errors.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from raftkv.api import errors
from raftkv.api.errors import reject, status_of
from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext, Handlers
    from raftkv.rpc.service import Call
    from raftkv.server.callbacks import Linearizable
    from raftkv.state.apply.applier import Applier

_NAMES: Final = r"(?:[0-9A-Za-z-]+(?:\.[0-9A-Za-z-]+)*)?"
_VERSION: Final = re.compile(rf"[0-9]{{1,18}}\.[0-9]{{1,18}}(?:\.[0-9]{{1,18}}(?:-{_NAMES})?(?:\+{_NAMES})?)?")
"""major.minor, or a semantic version, of which the patch is ignored."""

_VALIDATE, _ENABLE, _CANCEL = (
    rpc_pb2.DowngradeRequest.VALIDATE,
    rpc_pb2.DowngradeRequest.ENABLE,
    rpc_pb2.DowngradeRequest.CANCEL,
)


class Downgrade:
    def __init__(self, context: ApiContext, applier: Applier, linearizable: Linearizable) -> None:
        self._context = context
        self._applier = applier
        self._linearizable = linearizable

    def handlers(self) -> Handlers:
        return {"etcdserverpb.Maintenance/Downgrade": self.downgrade}

    def downgrade(self, call: Call, request: rpc_pb2.DowngradeRequest, _message: bytes) -> None:
        if request.action not in (_VALIDATE, _ENABLE, _CANCEL):
            reject(call, errors.UNKNOWN_METHOD)
        elif request.action != _CANCEL and not _VERSION.fullmatch(request.version):
            reject(call, errors.WRONG_DOWNGRADE_FORMAT)
        elif not self._applier.cluster_version:
            reject(call, errors.CLUSTER_VERSION_UNKNOWN)
        elif request.action == _CANCEL:
            self._cancel(call)
        else:
            self._linearizable(self._reject_target, call)  # etcd does a linearizable read here too

    def _reject_target(self, call: Call, error: Exception | None) -> None:
        """etcd accepts one target: the minor version before the cluster's. Its storage format is etcd's and not
        raftkv's, so it is rejected here too."""
        reject(call, errors.INVALID_DOWNGRADE_TARGET if error is None else status_of(error))

    def _cancel(self, call: Call) -> None:
        """As in etcd since 3.6, it succeeds although no downgrade is in progress."""
        major, minor, *_ = self._applier.cluster_version.split(".")
        response = rpc_pb2.DowngradeResponse(version=f"{major}.{minor}")
        call.reply(self._context.header_now() + response.SerializeToString())

"""Downgrade on a member without a leader or a cluster version. The other rules are in tests/contract."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.api.grpc.downgrade import Downgrade
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.server.errors import NoLeader
from tests.support.fakes import FakeCall
from tests.unit.api.support import FakeNode

VALIDATE, ENABLE, CANCEL = 0, 1, 2
FORMAT = (Code.INVALID_ARGUMENT, "etcdserver: wrong downgrade target version format")


@pytest.fixture(autouse=True)
def known_version(fake_node: FakeNode) -> None:
    fake_node.applier.versions.cluster = "3.6.0"


def downgrade(node: FakeNode, action: int, version: str = "") -> Any:
    call: Any = FakeCall()
    request = rpc_pb2.DowngradeRequest(version=version)
    request.action = action
    Downgrade(node.context(), node.applier, node.linearizable).downgrade(call, request, b"")
    return call


def test_target_is_checked_after_a_linearizable_read(fake_node: FakeNode) -> None:
    """MT-57."""
    fake_node.read_error = NoLeader()
    assert downgrade(fake_node, VALIDATE, "3.5").failure == (Code.UNAVAILABLE, "etcdserver: no leader")
    assert downgrade(fake_node, VALIDATE, "x").failure == FORMAT


def test_a_cluster_that_has_no_version_yet(fake_node: FakeNode) -> None:
    """MT-54."""
    fake_node.applier.versions.cluster = ""
    unknown = (Code.FAILED_PRECONDITION, "etcdserver: cluster version not found during downgrade")
    assert downgrade(fake_node, ENABLE, "3.5").failure == unknown
    assert downgrade(fake_node, CANCEL).failure == unknown
    assert downgrade(fake_node, ENABLE, "x").failure == FORMAT

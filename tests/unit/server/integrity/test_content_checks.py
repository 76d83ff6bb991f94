"""The comparison of stored data before a member serves clients."""

import asyncio
from contextlib import nullcontext
from typing import Any
from unittest.mock import Mock

import pytest

from raftkv.config.loader import load
from raftkv.server.consensus.raft_node import RaftNode
from raftkv.server.errors import Diverged
from raftkv.server.integrity import content_checks
from raftkv.server.integrity.content_checks import INITIAL_ATTEMPTS, ContentChecks
from raftkv.server.integrity.divergence import Subject
from raftkv.server.integrity.hash_vote import BallotRequest
from tests.unit.server.support import new_core, raft_node


@pytest.fixture(autouse=True)
def _no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(content_checks, "POLL_S", 0.0)


def without_leader(*, is_strict: bool) -> tuple[ContentChecks, RaftNode]:
    raft = raft_node(asyncio.get_running_loop(), new_core(1, 2)[0])
    config = load([f"--feature-gates=InitialCorruptCheck={str(is_strict).lower()}"], {})
    links: Any = {}
    content = Mock(awaits_entry=False, is_hashing=False)
    return ContentChecks(raft, config, links, content, Mock(), Mock(deciding=None, won=None)), raft


async def test_initial_check_is_skipped_without_a_leader(caplog: pytest.LogCaptureFixture) -> None:
    checks, raft = without_leader(is_strict=True)
    await checks.check_before_serving()
    assert "skipped initial corruption check" in caplog.text
    assert not raft.lifecycle.stopped.done()


@pytest.mark.parametrize("is_strict", [False, True])
async def test_unsettled_mismatch_stops_a_member_only_with_the_feature_gate(
    monkeypatch: pytest.MonkeyPatch, is_strict: bool
) -> None:
    checks, raft = without_leader(is_strict=is_strict)

    async def find_mismatch(**_options: bool) -> None:
        checks.checked += 1
        checks._mismatch = Subject(BallotRequest.CONTENT, 7)

    monkeypatch.setattr(checks, "_request", find_mismatch)
    with pytest.raises(Diverged) if is_strict else nullcontext():
        await checks.check_before_serving()
    assert (checks.checked, raft.lifecycle.stopped.done()) == (INITIAL_ATTEMPTS, is_strict)

"""A snapshot that cannot be verified is rejected, but only corruption starts a repair."""

import asyncio
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.server.snapshot_checks import SnapshotChecks
from raftkv.storage.backend.errors import CorruptionError


@pytest.mark.parametrize(
    ("failure", "reports"), [(OSError("no descriptors"), 0), (CorruptionError(Path("data.mdb"), "a bad page", ""), 1)]
)
async def test_only_corruption_is_reported_to_the_backend(failure: Exception, reports: int) -> None:
    backend, snapshot = Mock(), Mock()
    snapshot.verification().run.side_effect = failure
    assert await SnapshotChecks(asyncio.get_running_loop(), backend).start(snapshot) is failure
    assert backend.report_corruption.call_count == reports

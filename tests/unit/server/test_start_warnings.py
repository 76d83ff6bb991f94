"""The warnings at the start of a member."""

from pathlib import Path

import pytest

from raftkv.config.loader import load
from raftkv.server.start_warnings import warn_at_start
from raftkv.storage.backend.space import volume


def advice(caplog: pytest.LogCaptureFixture, *flags: str) -> list[str]:
    warn_at_start(load(flags, {}))
    return [each.kv["advice"] for each in caplog.records]


@pytest.fixture(autouse=True)
def container(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only /volume is not on its layer."""
    mounts = tmp_path / "mountinfo"
    mounts.write_text("1 0 0:40 / / rw - overlay overlay rw\n2 1 8:1 /v /volume rw - ext4 /dev/sda1 rw\n")
    monkeypatch.setattr(volume, "_MOUNTS", mounts)


@pytest.mark.parametrize(
    ("flags", "named"),
    [
        ("--data-dir=/data", ["--data-dir"]),
        ("--data-dir=/volume/data --wal-dir=/wal", ["--wal-dir"]),
        ("--data-dir=/volume/data", []),
    ],
)
def test_data_on_the_layer_of_a_container(caplog: pytest.LogCaptureFixture, flags: str, named: list[str]) -> None:
    assert [word for each in advice(caplog, *flags.split()) for word in each.split() if word[:2] == "--"] == named

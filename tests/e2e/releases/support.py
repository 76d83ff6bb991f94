"""The archives of earlier releases, and members that serve them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from raftkv.client import Client
from raftkv.pb import quota_pb2
from raftkv.version import RAFTKV_VERSION
from tests.support.cluster import Member
from tests.support.old_releases import COMMITS
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Program

HERE: Final = Path(__file__).parent
ARCHIVES: Final = sorted(HERE.glob("*.tar.xz"))
NAME: Final = "n1"
"""The name of every archived member."""


def unreleased_version() -> str:
    """The version that names new archives. They may be written again until it has a commit."""
    if RAFTKV_VERSION in COMMITS:
        raise SystemExit(f"{RAFTKV_VERSION} is released, so its data must not change. Set raftkv/version.py first.")
    return RAFTKV_VERSION


def set_quota(endpoint: str, prefix: bytes, max_bytes: int, max_keys: int = 0) -> None:
    request = quota_pb2.QuotaSetRequest(prefix=prefix, max_bytes=max_bytes, max_keys=max_keys)
    with Client(endpoint, timeout=PATIENCE_S) as client:
        client.call("raftkvpb.Quota/Set", request, quota_pb2.QuotaSetResponse)


@contextmanager
def member_on(directory: Path, program: Program = RAFTKV, flags: Iterable[str] = ()) -> Iterator[Member]:
    """A running member on `directory/data`. It is stopped cleanly unless the test has already stopped it."""
    member = Member(program, directory, NAME, tuple(flags))
    member.spawn()
    try:
        member.wait_serving()
        yield member
        if member.is_running():
            assert member.terminate() == 0, member.log_tail()
    finally:
        member.end()

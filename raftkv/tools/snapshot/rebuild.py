"""Replaces the store of a stopped member, and a corrupt WAL, from a peer that the operator chooses.

A member that repairs itself runs the same code: `raftkv.server.repair.rebuild`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.server.repair.identity import reject_skipped_release
from raftkv.server.repair.kept_files import KEPT_NAME
from raftkv.server.repair.rebuild import Rebuilt, open_rebuild
from raftkv.system.member_paths import MemberPaths
from raftkv.tools.snapshot.ownership import keeping_owner

if TYPE_CHECKING:
    from pathlib import Path

    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.transport.snapshot_fetch import Progress


async def rebuild(
    data_dir: Path, wal_dir: Path, url: str, progress: Progress | None = None, tls: Tls | None = None
) -> Rebuilt:
    """Fetch a snapshot from the member at the peer URL `url` (`tls`: for https) and install it. Raises StartError; the
    member is then unchanged, unless the text says otherwise."""
    await reject_skipped_release(data_dir, tls)
    store_dir = MemberPaths(data_dir).store
    directories = (store_dir, store_dir.parent, wal_dir, store_dir / KEPT_NAME, wal_dir / KEPT_NAME)
    with keeping_owner(*directories), open_rebuild(data_dir, wal_dir, tls) as opened:
        return await opened.run(url, progress)

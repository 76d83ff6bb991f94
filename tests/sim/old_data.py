"""A store written by the first release. Clusters are restored from it, which converts it."""

from __future__ import annotations

import tarfile
from collections.abc import Sequence
from functools import cache, partial
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftkv.storage.backend.lmdb_file import parse_metas
from raftkv.tools.snapshot.restore import Restored, restore

if TYPE_CHECKING:
    from tests.sim.machine import Machine

ARCHIVE: Final = Path(__file__).parents[1] / "e2e" / "releases" / "data-1-fa5b51d.tar.xz"
_STORE: Final = "data/member/snap/data.mdb"
_MAX_BYTES: Final = 4 << 20
"""More than the store's size. The rest of the file is a 64 GiB hole."""


async def restore_old_data(machines: Sequence[Machine]) -> int:
    """Restore these members from the old store. Returns their revision."""
    backup = machines[0].disk.root.parent / "first-release.db"
    backup.write_bytes(_snapshot())
    found: list[Restored] = []
    for machine in machines:
        found += await machine.run_tool(partial(restore, machine.config(), backup, bump=0))
    return found[0].revision


@cache
def _snapshot() -> bytes:
    """In the format of `raftkv snapshot save`."""
    with tarfile.open(ARCHIVE) as archive:
        stored = next(each for each in archive if each.name.removeprefix("./") == _STORE)
        file = archive.extractfile(stored)
        assert file is not None
        content = file.read(_MAX_BYTES)
    metas = parse_metas(content)
    assert metas is not None
    store = content[: metas.size_bytes]
    return store + sha256(store).digest()

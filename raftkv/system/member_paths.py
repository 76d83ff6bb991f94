"""The names in a member's data directory. They are part of the storage format.

The names inside `snap/` and `wal/` belong to the backend and the WAL.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pathlib import Path

LOCK_NAME: Final = "lock"
MET_NAME: Final = re.compile("met-([0-9a-f]{1,16})-([0-9a-f]{1,16})")
"""Member id and data id of a peer."""


class MemberPaths:
    """Does not touch the disk."""

    def __init__(self, data_dir: Path) -> None:
        member = self.member = data_dir / "member"
        self.store = member / "snap"
        self.deleted_store = member / "snap.tmp"
        """A partially created store that is being deleted."""
        self.default_wal = member / "wal"
        self.lock = member / LOCK_NAME
        self.identity = member / "identity"
        """Exists once the member has run: see `server/repair/identity.py`."""
        self.addresses = member / "addresses"
        """The last results of name lookups, with which a member can restart while the name server is down."""
        self.crash = member / "crash"
        self.repairs = member / "repairs"
        self.diverged = member / "diverged"
        self.conflict = member / "conflict"
        self.split = member / "split"
        """Another cluster has the same id: see `server/repair/conflict.py`."""
        self.apart = member / "apart"
        """It was restored without members that its settings name: see `server/cluster/named_members.py`."""
        self.replacing = member / "replacing"
        """The request to replace a lost member, until the new one has its WAL."""
        self.founder = member / "founder"
        """Until the member has its WAL: its launcher has just made up the cluster, so no peer can have data."""
        self.forced = member / "forced"
        """--force-new-cluster was applied. Not a record in the store, because a snapshot may replace the store."""

    def corrupt(self, part: str) -> Path:
        return self.member / f"corrupt-{part}"


def met_name(member_id: int, data_id: int) -> str:
    return f"met-{member_id:x}-{data_id:x}"

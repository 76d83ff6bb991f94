"""Remembers the data directory ID of each peer.

A member publishes the ID of its data directory through the log, but a peer that was partitioned before applying that
entry does not know it. If the first member loses its disk meanwhile, these two are a quorum of three, and could elect a
leader that lacks committed entries. So a member also records the first ID that it sees from a peer, before it accepts
any message.

Each marker is an empty file with all information in its name, so creating it is atomic. The next start removes it once
the store has the published ID.
"""

from __future__ import annotations

import logging
import os
from contextlib import suppress
from typing import TYPE_CHECKING

from raftkv.system.member_paths import MET_NAME, met_name
from raftkv.system.paths import sync_directory

if TYPE_CHECKING:
    from pathlib import Path

    from raftkv.state.membership.members import Members

_log = logging.getLogger(__name__)


class KnownDirectories:
    def __init__(self, directory: Path, members: Members) -> None:
        """`directory`: for the marker files. `members`: as they were loaded from the store at this start. Raises
        OSError."""
        self._directory = directory
        self._members = members
        self._first_seen: dict[int, int] = {}
        """Member -> the data ID that it had on first contact. Only for members that had not published theirs."""
        for name in sorted(os.listdir(directory)):
            marker = MET_NAME.fullmatch(name)
            if marker is not None:
                self._load(name, int(marker[1], 16), int(marker[2], 16))

    def _load(self, name: str, member_id: int, data_id: int) -> None:
        # A member that is not listed may come back when the log is replayed.
        member = self._members.get(member_id)
        if self._members.was_removed(member_id) or (member is not None and member.data_id):
            with suppress(OSError):  # a leftover marker is harmless
                os.unlink(self._directory / name)
        else:
            self._first_seen[member_id] = data_id

    def recognises(self, member_id: int, data_id: int) -> bool:
        """Returns False if the member had a different data directory before. On first contact its ID is recorded, and
        this returns once the marker is on disk."""
        if self._members.get(member_id) is None:
            return True
        known = self.known(member_id)
        if known is None:
            self._record(member_id, data_id)
            return True
        return data_id in (known, 0)

    def known(self, member_id: int) -> int | None:
        """The ID of the member's data directory; None if it has neither published it nor connected."""
        member = self._members.get(member_id)
        return (0 if member is None else member.data_id) or self._first_seen.get(member_id)

    def _record(self, member_id: int, data_id: int) -> None:
        self._first_seen[member_id] = data_id
        marker = self._directory / met_name(member_id, data_id)
        try:
            os.close(os.open(marker, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
            sync_directory(self._directory)
        except OSError as failure:
            # The member is usually known from the log before this one starts again.
            fields = {"peer": f"{member_id:x}", "reason": str(failure)}
            _log.warning("failed to record data directory ID of peer", extra={"kv": fields})

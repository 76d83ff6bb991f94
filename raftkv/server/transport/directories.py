"""Remembers which data directory each other member has.

A member publishes the id of its data directory through the log. But a member that was cut off before it applied that
entry has not heard of it. If the other one loses its disk meanwhile, these two are a majority of three, and could elect
a leader that lacks committed entries. So a member also notes the id that it meets first, before it takes any message.

Each note is an empty file, and its name says everything: so it is there completely or not at all. The next start
removes it when the store has the published id.
"""

from __future__ import annotations

import logging
import os
import re
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from raftkv.system.paths import sync_directory

if TYPE_CHECKING:
    from pathlib import Path

    from raftkv.state.membership import Members

_log = logging.getLogger(__name__)

_MARKER: Final = re.compile("met-([0-9a-f]{1,16})-([0-9a-f]{1,16})")
"""Member id and data id."""


class KnownDirectories:
    def __init__(self, directory: Path, members: Members) -> None:
        """`directory`: for the notes. `members`: as they were loaded from the store at this start. Raises OSError."""
        self._directory = directory
        self._members = members
        self._first_seen: dict[int, int] = {}
        """Member -> the id that it had at the first meeting. Only members that had not published theirs are in here."""
        for name in sorted(os.listdir(directory)):
            marker = _MARKER.fullmatch(name)
            if marker is not None:
                self._load(name, int(marker[1], 16), int(marker[2], 16))

    def _load(self, name: str, member_id: int, data_id: int) -> None:
        # A member that is not listed may come back when the log is replayed.
        member = self._members.get(member_id)
        if self._members.was_removed(member_id) or (member is not None and member.data_id):
            with suppress(OSError):  # it does no harm
                os.unlink(self._directory / name)
        else:
            self._first_seen[member_id] = data_id

    def recognises(self, member_id: int, data_id: int) -> bool:
        """False if the member had another data directory before. A member that is met for the first time is noted, and
        this returns when the note is on disk."""
        if self._members.get(member_id) is None:
            return True
        known = self.known(member_id)
        if known is None:
            self._record(member_id, data_id)
            return True
        return data_id in (known, 0)

    def known(self, member_id: int) -> int | None:
        """The id of its data directory. None: the member has neither published it nor been met."""
        member = self._members.get(member_id)
        return (0 if member is None else member.data_id) or self._first_seen.get(member_id)

    def _record(self, member_id: int, data_id: int) -> None:
        self._first_seen[member_id] = data_id
        marker = self._directory / f"met-{member_id:x}-{data_id:x}"
        try:
            os.close(os.open(marker, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
            sync_directory(self._directory)
        except OSError as failure:
            # The member is usually known from the log before this one starts again.
            fields = {"peer": f"{member_id:x}", "reason": str(failure)}
            _log.warning("failed to record data directory ID of peer", extra={"kv": fields})

"""The active alarms and the members that raised them.

A member that notices a problem proposes an alarm. Once that entry is applied, the alarm is active in the whole cluster.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.pb import rpc_pb2
from raftkv.storage.backend.schema import pack_alarm, unpack_alarm

if TYPE_CHECKING:
    from raftkv.storage.backend.handles import ReadTxn, WriteTxn
    from raftkv.storage.backend.schema import Tables

NONE: Final = rpc_pb2.NONE
NOSPACE: Final = rpc_pb2.NOSPACE
CORRUPT: Final = rpc_pb2.CORRUPT

_BY_MEMBER: Final = b"\x01"
"""Stored with an alarm that a member has raised. Alarms raised by clients, and all alarms of the first release, have an
empty value: those stay until a client disarms them."""


class Alarms:
    __slots__ = ("_active", "_tables")

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._active: dict[tuple[int, int], bool] = {}
        """(member id, alarm type) -> whether a member has raised it. No entry's result depends on that."""

    def load(self, txn: ReadTxn) -> None:
        self._active = {unpack_alarm(key): origin == _BY_MEMBER for key, origin in self._tables.alarms.items(txn)}

    @property
    def any_active(self) -> bool:
        return bool(self._active)

    def active(self, alarm_type: int = NONE) -> list[tuple[int, int]]:
        """(member id, alarm type) of all active alarms, or of those of one type, sorted."""
        return [each for each in sorted(self._active) if alarm_type in (NONE, each[1])]

    def raised_by_member(self, member_id: int, alarm_type: int) -> bool:
        """The alarm is active, and a member has raised it, not a client."""
        return self._active.get((member_id, alarm_type), False)

    def activate(
        self, txn: WriteTxn, member_id: int, alarm_type: int, *, by_client: bool = False
    ) -> list[tuple[int, int]]:
        """Returns the alarm, even if it was already active. Returns nothing for NONE and unknown types."""
        if alarm_type not in (NOSPACE, CORRUPT):
            return []
        alarm = (member_id, alarm_type)
        if alarm not in self._active:
            self._tables.alarms.put(txn, pack_alarm(*alarm), b"" if by_client else _BY_MEMBER)
            self._active[alarm] = not by_client
        return [alarm]

    def deactivate(self, txn: WriteTxn, member_id: int, alarm_type: int) -> list[tuple[int, int]]:
        """Returns the alarm, or nothing if it was not active."""
        alarm = (member_id, alarm_type)
        if alarm not in self._active:
            return []
        self._tables.alarms.delete(txn, pack_alarm(*alarm))
        del self._active[alarm]
        return [alarm]

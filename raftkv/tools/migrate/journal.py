"""The progress of an import, stored in a key of the target.

The key is written in the same transaction as the changes that it describes, so it is always accurate. It is also a
fence: every transaction of the import requires that the key is unchanged. So once a second import has taken over, no
delayed write of the first can succeed.
"""

from __future__ import annotations

import json
import secrets
from base64 import b64decode, b64encode
from typing import TYPE_CHECKING, Final, NamedTuple, Self

from raftkv.client._methods import RANGE, TXN
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.tools.migrate.errors import EXIT_TAKEN_OVER, ImportFailed

if TYPE_CHECKING:
    from raftkv.tools.migrate.side import Side

FORMAT: Final = 1


class State(NamedTuple):
    source_id: int
    """Cluster id."""
    source_prefix: bytes
    revision: int
    """Every copied key is as the source had it at this revision or later. 0: nothing is copied yet."""
    copied_to: bytes | None
    """The initial copy has copied all source keys before this one. None once it is complete."""
    leases: tuple[tuple[int, int], ...] = ()
    """(source id, target id) for leases whose id was already in use in the target."""
    roles: tuple[str, ...] = ()
    """The roles that this import creates. They are recorded first, so that a resumed import completes them."""
    users: tuple[str, ...] = ()

    def encode(self, number: int, writer: str) -> bytes:
        fields = {
            "format": FORMAT,
            "source_id": f"{self.source_id:x}",
            "source_prefix": b64encode(self.source_prefix).decode(),
            "revision": self.revision,
            "copied_to": None if self.copied_to is None else b64encode(self.copied_to).decode(),
            "leases": self.leases,
            "roles": self.roles,
            "users": self.users,
            "writer": writer,
            "number": number,
        }
        return json.dumps(fields, separators=(",", ":")).encode()

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Raises ValueError."""
        try:
            fields = json.loads(data)
            if fields["format"] != FORMAT:
                raise ValueError(f"format {fields['format']}")
            return cls(
                int(fields["source_id"], 16),
                b64decode(fields["source_prefix"], validate=True),
                int(fields["revision"]),
                None if fields["copied_to"] is None else b64decode(fields["copied_to"], validate=True),
                tuple((int(source), int(copy)) for source, copy in fields["leases"]),
                *(tuple(map(str, fields.get(each, ()))) for each in ("roles", "users")),  # older releases wrote neither
            )
        except (KeyError, TypeError, OverflowError, RecursionError) as error:
            raise ValueError(f"{error!r}") from None


class Journal:
    def __init__(self, target: Side) -> None:
        self._target: Final = target
        self.key: Final = target.reserved
        self._writer: Final = secrets.token_hex(8)
        self._written = 0
        self._key_revision = 0
        """The key's mod_revision after this import last wrote it. Every write is conditional on it."""
        self.state = State(0, b"", 0, b"")

    async def read(self) -> State | None:
        """The state that an earlier import left. The next write takes over from that one. Raises ValueError if it
        cannot be decoded."""
        kv = await self._stored()
        if kv is None:
            return None
        self._key_revision = kv.mod_revision
        self.state = State.decode(kv.value)
        return self.state

    async def save(self, state: State) -> None:
        await self.write(rpc_pb2.TxnRequest(), state)

    async def write(self, request: rpc_pb2.TxnRequest, state: State | None = None) -> None:
        """One transaction, with the new state if there is one. Without a state, the operations must be idempotent.
        Raises EtcdError for a rejection."""
        compare = request.compare.add()
        compare.key, compare.mod_revision = self.key, self._key_revision
        compare.target, compare.result = rpc_pb2.Compare.MOD, rpc_pb2.Compare.EQUAL
        value = b""
        if state is not None:
            self._written += 1
            value = state.encode(self._written, self._writer)
            put = request.success.add().request_put
            put.key, put.value = self.key, value
        response = await self._target.call(TXN, request)
        revision = response.header.revision
        if not response.succeeded:
            # An attempt whose response was lost may have succeeded. Then the key holds what it wrote.
            stored = await self._stored()
            if not value or stored is None or stored.value != value:
                raise _taken_over()
            revision = stored.mod_revision
        if state is not None:
            self._key_revision = revision
            self.state = state

    async def check(self) -> None:
        """Raises ImportFailed if another import has taken over."""
        stored = await self._stored()
        if stored is None or stored.mod_revision != self._key_revision:
            raise _taken_over()

    async def remove(self) -> None:
        """Called when the import is complete."""
        request = rpc_pb2.TxnRequest()
        request.success.add().request_delete_range.key = self.key
        try:
            await self.write(request)
        except ImportFailed:
            if await self._stored() is not None:
                raise

    async def _stored(self) -> kv_pb2.KeyValue | None:
        found = (await self._target.call(RANGE, rpc_pb2.RangeRequest(key=self.key))).kvs
        return found[0] if found else None


def _taken_over() -> ImportFailed:
    return ImportFailed("another `raftkv import` has taken over", "It resumes where this one stopped", EXIT_TAKEN_OVER)

"""Reads the content of etcd's database. `buckets.py` has its layout.

The file is untrusted, and even one with a valid checksum may come from another program. So every value is checked, and
anything unexpected raises a CorruptionError that names the file.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Self, TypeVar

import google_crc32c
from google.protobuf.message import DecodeError, Message

from raftkv.pb import auth_pb2, etcdfiles_pb2, kv_pb2, rpc_pb2
from raftkv.state.etcdfiles import buckets
from raftkv.state.etcdfiles.bbolt.layout import BboltError
from raftkv.state.etcdfiles.bbolt.reader import BboltReader, Bucket
from raftkv.state.etcdfiles.buckets import REVISION, REVISION_BYTES, TOMBSTONE, U64
from raftkv.state.membership.members import Member
from raftkv.storage.backend.errors import CorruptionError

NEWEST: Final = (3, 7)
"""The newest etcd version whose files are supported."""
_NEW_SNAPSHOT_HINT: Final = "take a new snapshot from a running member: raftkv snapshot save"

_MAX_MAIN: Final = (1 << 63) - 1
_MAX_SUB: Final = (1 << 32) - 1

if TYPE_CHECKING:
    from raftkv.state.mvcc.loader import HistoryItem

_Record = TypeVar("_Record", bound=Message)


class EtcdDatabase:
    """An open database, or a snapshot. Close it, or use it in a `with`."""

    __slots__ = ("_file", "path", "revision", "version")

    def __init__(self, path: Path) -> None:
        """Raises OSError, or CorruptionError unless it is a complete database of a supported etcd version."""
        self.path = path
        with self._as_corruption():
            self._file = BboltReader(path)
        try:
            names = {name for name, _ in self._buckets()}
            if buckets.KEY not in names or buckets.META not in names:
                raise CorruptionError(
                    path,
                    "this is a bbolt file, but not an etcd database: it has no key bucket",
                    "pass an etcd snapshot or data directory",
                )
            self.version = self.meta(buckets.Meta.STORAGE_VERSION).decode("ascii", "replace")
            """The storage version, such as 3.6.0; empty before 3.6."""
            self._reject_newer()
        except BaseException:
            self._file.close()
            raise
        self.revision = 0
        """The newest revision, once `history` is read to its end."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def close(self) -> None:
        self._file.close()

    @property
    def size_bytes(self) -> int:
        """Up to the end of the last page in use."""
        return self._file.size_bytes

    @property
    def read_bytes(self) -> int:
        """Bytes read so far."""
        return self._file.read_bytes

    @contextmanager
    def _as_corruption(self) -> Iterator[None]:
        try:
            yield
        except BboltError as error:
            raise CorruptionError(
                self.path, f"truncated, corrupt, or copied while etcd was writing: {error}", _NEW_SNAPSHOT_HINT
            ) from error

    def _reject_newer(self) -> None:
        parts = self.version.split(".")
        if len(parts) > 1 and all(part.isdigit() for part in parts[:2]) and tuple(map(int, parts[:2])) > NEWEST:
            known = ".".join(map(str, NEWEST))
            raise CorruptionError(
                self.path,
                f"written by etcd {parts[0]}.{parts[1]}, but this raftkv supports etcd 3.4 to {known}",
                "upgrade raftkv, or downgrade that etcd first: etcdctl downgrade",
            )

    def _buckets(self) -> Iterator[tuple[bytes, Iterator[tuple[bytes, bytes]]]]:
        with self._as_corruption():
            for name, bucket in self._file.buckets():
                yield name, self._read(bucket)

    def _read(self, bucket: Bucket) -> Iterator[tuple[bytes, bytes]]:
        with self._as_corruption():
            yield from bucket.items()

    def _items(self, name: bytes) -> Iterator[tuple[bytes, bytes]]:
        """(key, value); nothing if the bucket does not exist: older versions do not have all of them."""
        with self._as_corruption():
            bucket = self._file.bucket(name)
        if bucket is not None:
            yield from self._read(bucket)

    def corruption(self, found: str) -> CorruptionError:
        """The error to raise for something wrong in this file."""
        return CorruptionError(self.path, f"corrupt: {found}", _NEW_SNAPSHOT_HINT)

    # --- keys ---------------------------------------------------------------------------------------------------------

    def history(self) -> Iterator[HistoryItem]:
        """All puts and deletes that compaction has left, by revision. Sets `revision` at the end."""
        parse, unpack = kv_pb2.KeyValue.FromString, REVISION.unpack
        main, previous_put = 0, b""
        for raw, value in self._items(buckets.KEY):
            # The common case first: there may be many millions.
            if len(raw) == REVISION_BYTES:
                previous_put = raw
                main, separator, sub = unpack(raw)
                if separator != b"_" or not 0 < main <= _MAX_MAIN or sub > _MAX_SUB:
                    self._revision(raw)  # raises
                if not value:
                    continue  # `etcdutl snapshot restore --bump-revision` writes this, to raise the revision
                try:
                    kv = parse(value)
                except DecodeError:
                    raise self.corruption(f"the value of revision {main} is not a KeyValue") from None
                key, create, version = kv.key, kv.create_revision, kv.version
                if not key or not 0 < create <= main or version <= 0 or kv.mod_revision != main:
                    raise self.corruption(f"the key at revision {main} has inconsistent revisions or version")
                if kv.SerializeToString() != value:
                    raise self.corruption(f"the value of revision {main} is not in etcd's canonical encoding")
                yield main, sub, key, create, version, kv.lease, value
            else:
                main, sub, _ = self._revision(raw)
                key = self._key_value(main, value).key
                if not key or (previous_put and raw.startswith(previous_put)):
                    raise self.corruption(f"revision {main} has no key, or both a value and a tombstone")
                yield main, sub, key, 0, 0, 0, b""
        self.revision = main

    def _key_value(self, main: int, raw: bytes) -> kv_pb2.KeyValue:
        try:
            return kv_pb2.KeyValue.FromString(raw)
        except DecodeError:
            raise self.corruption(f"the value of revision {main} is not a KeyValue") from None

    def _revision(self, raw: bytes, min_main: int = 1) -> tuple[int, int, bool]:
        """(main, sub, whether it is a tombstone)."""
        try:
            main, separator, sub = REVISION.unpack(raw[:REVISION_BYTES])
        except struct.error:
            raise self.corruption(f"a revision has {len(raw)} bytes") from None
        mark = raw[REVISION_BYTES:]
        if separator != b"_" or mark not in (b"", TOMBSTONE) or not min_main <= main <= _MAX_MAIN or sub > _MAX_SUB:
            raise self.corruption(f"{raw.hex()} is not a revision")
        return main, sub, mark == TOMBSTONE

    def compaction(self) -> tuple[int, int]:
        """(scheduled compact revision, finished compact revision); -1 if there is none.

        No key has revision 0, but a store that was never compacted accepts `compact 0`. It rejects negative ones."""
        scheduled, finished = (
            self._revision(raw, min_main=0)[0] if (raw := self.meta(key)) else -1
            for key in (buckets.Meta.SCHEDULED_COMPACTION, buckets.Meta.FINISHED_COMPACTION)
        )
        return max(scheduled, finished), finished

    # --- everything else ----------------------------------------------------------------------------------------------

    def meta(self, key: bytes) -> bytes:
        """A value of the bucket `meta`; empty if there is none."""
        return dict(self._items(buckets.META)).get(key, b"")

    def position(self) -> tuple[int, int]:
        """(index, term) of the last log entry that it contains; 0: none. Before 3.5, etcd did not store the term."""
        return self._number(self.meta(buckets.Meta.CONSISTENT_INDEX)), self._number(self.meta(buckets.Meta.TERM))

    def _number(self, raw: bytes) -> int:
        if not raw:
            return 0
        if len(raw) != U64.size:
            raise self.corruption(f"{raw.hex()} is not a number of 8 bytes")
        return int.from_bytes(raw, "big")

    def voters(self) -> frozenset[int]:
        """The voting members, as of `position`."""
        try:
            if raw := self.meta(buckets.Meta.CONF_STATE):
                state: dict[str, Any] = json.loads(raw)
                return frozenset(map(int, (*state.get("voters", ()), *state.get("voters_outgoing", ()))))
            return frozenset(each.id for each in self.members() if not each.is_learner)
        except (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError):
            raise self.corruption("its member list cannot be read") from None

    def members(self) -> list[Member]:
        """As of `position`. After a restore with etcdctl 3.4 these are still the members of the old cluster."""
        try:
            return [parse_member(raw) for _, raw in self._items(buckets.MEMBERS)]
        except ValueError:
            raise self.corruption("its member list cannot be read") from None

    def removed_members(self) -> list[int]:
        try:
            return [_member_id(int(raw, 16)) for raw, _ in self._items(buckets.MEMBERS_REMOVED)]
        except ValueError:
            raise self.corruption("the list of its removed members cannot be read") from None

    def leases(self) -> Iterator[etcdfiles_pb2.Lease]:
        for _, raw in self._items(buckets.LEASE):
            yield self._parsed(etcdfiles_pb2.Lease, raw)

    def alarms(self) -> Iterator[rpc_pb2.AlarmMember]:
        for raw, _ in self._items(buckets.ALARM):
            yield self._parsed(rpc_pb2.AlarmMember, raw)

    def users(self) -> Iterator[auth_pb2.User]:
        for _, raw in self._items(buckets.AUTH_USERS):
            yield self._parsed(auth_pb2.User, raw)

    def roles(self) -> Iterator[auth_pb2.Role]:
        for _, raw in self._items(buckets.AUTH_ROLES):
            yield self._parsed(auth_pb2.Role, raw)

    def authentication(self) -> tuple[bool, int]:
        """(whether auth is enabled, the auth revision or 0 if it never changed)."""
        found = dict(self._items(buckets.AUTH))
        return found.get(buckets.Auth.ENABLED) == b"\x01", self._number(found.get(buckets.Auth.REVISION, b""))

    def _parsed(self, kind: type[_Record], raw: bytes) -> _Record:
        record = kind()
        try:
            record.ParseFromString(raw)
        except DecodeError:
            raise self.corruption(f"{len(raw)} bytes are not a valid {kind.__name__}") from None
        return record

    def summary(self) -> Summary:
        """The values that `etcdutl snapshot status` prints. Reads everything."""
        crc, extend = 0, google_crc32c.extend
        counter, main = _KeyCounter(*self.compaction()), 0
        max_bytes = self.read_bytes + 2 * self.size_bytes
        for name, items in self._buckets():
            crc = extend(crc, name)
            for key, value in items:
                crc = extend(extend(crc, key), value)
                if name == buckets.KEY:
                    main, _, is_tombstone = self._revision(key)
                    counter.add(main, self._key_value(main, value), is_tombstone)
            if self.read_bytes > max_bytes:
                raise self.corruption("several buckets have the same pages")
        return Summary(int(crc), main, counter.live_keys)


def parse_member(raw: bytes) -> Member:
    """From etcd's JSON, in the database or in a log entry. Raises ValueError."""
    try:
        record = json.loads(raw)
        return Member(
            _member_id(int(record["id"])),
            tuple(sorted(map(str, record.get("peerURLs") or ()))),
            str(record.get("name", "")),
            tuple(map(str, record.get("clientURLs") or ())),
            bool(record.get("isLearner")),
        )
    except (TypeError, KeyError, AttributeError, OverflowError, RecursionError) as error:
        raise ValueError("not a member record") from error


def _member_id(number: int) -> int:
    if not 0 <= number < 1 << 64:
        raise ValueError(f"{number} is not a member id")
    return number


class Summary(NamedTuple):
    crc: int
    """CRC-32C of all buckets in the order of their names: name, then keys and values."""
    revision: int
    live_keys: int


class _KeyCounter:
    """Counts the keys that exist at the end of a history, without remembering all of them.

    Above the compact revision each key starts with version 1 and ends with a tombstone. Below, a finished compaction
    has left one revision of each key. An unfinished one has left more, and so may any at the compact revision itself,
    so there the keys are remembered.
    """

    __slots__ = ("_compacted", "_count", "_is_finished", "_old_keys")

    def __init__(self, compacted: int, finished: int) -> None:
        self._compacted = compacted
        self._is_finished = compacted == finished
        self._count = 0
        self._old_keys: set[bytes] = set()

    def add(self, main: int, kv: kv_pb2.KeyValue, is_tombstone: bool) -> None:
        if main > self._compacted:
            self._count += -1 if is_tombstone else kv.version <= 1  # version 0: a --bump-revision record
        elif self._is_finished and main < self._compacted:
            self._count += not is_tombstone
        elif is_tombstone:
            self._old_keys.discard(kv.key)
        else:
            self._old_keys.add(kv.key)

    @property
    def live_keys(self) -> int:
        return self._count + len(self._old_keys)

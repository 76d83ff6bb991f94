"""LMDB's environment: its settings, each with its reason, and how its tables are created and opened.

It knows nothing of checkpoints: the file is already the right snapshot when LMDB opens it.
"""

from __future__ import annotations

import errno
import logging
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final, TypeAlias

import lmdb

from raftkv.storage.backend.checked_table import CheckedEvents, CheckedTable
from raftkv.storage.backend.checksums import Mismatch
from raftkv.storage.backend.errors import (
    REBUILD,
    BackendError,
    CorruptionError,
    NoSpaceError,
    OldFormatError,
    SchemaError,
)
from raftkv.storage.backend.files import if_disk_is_full
from raftkv.storage.backend.handles import Db, ReadTxn, WriteTxn
from raftkv.storage.backend.header import DIGESTS_KEY, HEADER_TABLE, VERSION_KEY, disk_name, pack_digests, parse_header
from raftkv.storage.backend.lmdb_file import DATA_NAME, empty_file
from raftkv.storage.backend.schema import (
    DUP_TABLES,
    SCHEMA_VERSION,
    Meta,
    Tables,
    pack_u64,
    unpack_consistent_index,
)
from raftkv.storage.backend.table import CORRUPTION, History, Table
from raftkv.system.remedies import CANNOT_MAP, FULL_ERRNOS

_log = logging.getLogger(__name__)

OnCorrupt: TypeAlias = Callable[[CorruptionError], None]

NEW_PAGE_BYTES: Final = 4096
"""On every machine. Values of a few kB would share larger pages, and leave holes when they are compacted."""
_NEW_STORE_BYTES: Final = 1 << 20
"""Space preallocated for a new store, so that the first writes of a new member need no further blocks."""
_NO_MAP: Final = frozenset({errno.EINVAL, errno.ENODEV})
"""From mmap on some shared folders. By default, 9p rejects even a read-only map of a file that is open for writing."""
_NO_WRITABLE_MAP: Final = FULL_ERRNOS | _NO_MAP
"""Also those from ftruncate, if the file may not be as long as the map."""


def open_environment(
    directory: Path, path: Path, map_size_bytes: int, max_readers: int, *, readahead: bool, is_sparse: bool
) -> lmdb.Environment:
    """Opens a store, with a writable map if its volume allows that: the file must be sparse (`is_sparse`), and as long
    as the map for a moment. Otherwise LMDB writes the same pages with system calls, which is slower.

    `path`: for messages. Raises CorruptionError if LMDB does not recognise the file, OSError."""
    open_with = partial(
        lmdb.open,
        os.fsencode(directory),
        map_size=map_size_bytes,
        sync=False,
        metasync=False,
        readahead=readahead,
        max_dbs=len(Tables._fields) + 1,
        max_readers=max_readers,
        max_spare_txns=1,  # halves the cost of `read` after a commit
        create=False,
        mode=0o600,  # of a new file
        lib_version=0,  # 1.0 aborts under churn with a writable map
    )
    reason = "the file system has no sparse files"
    try:
        if is_sparse:
            try:
                return open_with(writemap=True)
            except lmdb.Error as error:
                if error.code not in _NO_WRITABLE_MAP:
                    raise
                reason = f"a sparse file of {map_size_bytes} bytes cannot be mapped for writing"
        _log.info("writing the store with system calls", extra={"kv": {"path": str(path), "reason": reason}})
        return open_with(writemap=False)
    except lmdb.Error as error:
        raise _open_failure(error, path) from error


def open_file(path: Path, map_size_bytes: int, *, readonly: bool = True, readahead: bool = True) -> lmdb.Environment:
    """Opens a data file of any name that no other process has open. Creates no lock file.

    The map is not writable, so a full disk is an error here, not a signal. `map_size_bytes` must not go beyond the end
    of a file that is only read: LMDB would crash with SIGBUS.
    """
    try:
        return lmdb.open(
            os.fsencode(path),
            map_size=map_size_bytes,
            subdir=False,
            readonly=readonly,
            lock=False,  # it would leave a reader table next to the file
            sync=False,
            metasync=False,
            readahead=readahead,
            max_dbs=64,
            create=False,
            lib_version=0,
        )
    except lmdb.Error as error:
        raise _open_failure(error, path) from error


def _open_failure(error: lmdb.Error, path: Path) -> Exception:
    """The exception to raise for an error of `lmdb.open`, which maps the file."""
    if error.code in _NO_MAP:
        return OSError(error.code, CANNOT_MAP, str(path))
    return from_lmdb(error, path)


def start_file(fd: int, path: Path, page_size: int = NEW_PAGE_BYTES) -> None:
    """Makes an empty file a data file for `open_file`. LMDB would give it the kernel's page size, but keeps one that
    it finds. `path`: for messages. Raises NoSpaceError, OSError."""
    content = empty_file(page_size)
    with if_disk_is_full(f"{path}: the disk is full"):
        os.posix_fallocate(fd, 0, len(content))
        os.pwrite(fd, content, 0)


class OpenTables:
    """The tables of one environment, and its header (header.py). Raises OldFormatError or CorruptionError unless
    it has the current format. Writes nothing. `path`: for messages."""

    def __init__(
        self, env: lmdb.Environment, path: Path, on_corrupt: OnCorrupt | None = None, earlier: Tables | None = None
    ) -> None:
        """`earlier`: the tables of the closed store that this one replaces. They continue in this one."""
        self._env = env
        self._path = path
        self._on_corrupt = on_corrupt
        with lmdb_errors(path):
            try:
                self._header = env.open_db(HEADER_TABLE, create=False)
            except lmdb.NotFoundError as error:
                found = "not a raftkv store (it has no meta table)"
                raise CorruptionError(path, found, "check the data directory") from error
            if (version := self._read_header()[0]) != SCHEMA_VERSION:
                raise OldFormatError(f"{path} has format {version}, and has not been converted")
            self.tables = Tables(*[self._open(name, earlier) for name in Tables._fields])  # type: ignore[arg-type]
            self.load_digests()

    def load_digests(self, txn: ReadTxn | None = None) -> None:
        """Takes the digests of `txn`, or else of the newest commit, at the start and after an abort."""
        digests = self._read_header(txn)[1]
        self._committed = pack_digests(digests)
        for table, digest in zip(self.tables, digests, strict=True):
            table.digest, table.scrubbed_to = digest, None

    def begin(self, *, write: bool = False) -> WriteTxn:
        """A transaction on the newest commit. A corrupt meta page could lead to an earlier one, which is valid in
        itself, so its digests are compared with those that were committed last."""
        try:
            txn = self._env.begin(write=write)
            if txn.get(DIGESTS_KEY, None, self._header) != self._committed:
                txn.abort()
                raise Mismatch("its digests differ")
        except (*CORRUPTION, lmdb.MapResizedError) as error:
            raise self._report(f"the last commit cannot be read: {error}") from error
        return txn

    def commit(self, txn: WriteTxn) -> None:
        """The only way to commit: the digests belong to the same transaction as the records."""
        digests = pack_digests([table.digest for table in self.tables])
        if digests != self._committed:  # else an empty transaction stays empty
            txn.put(DIGESTS_KEY, digests, db=self._header)
        txn.commit()
        self._committed = digests
        for table in self.tables:
            table.hidden_pages = 0

    def verify_header(self) -> None:
        """Nothing else reads all of the header while the store is open, but the next start would."""
        try:
            with self._env.begin(db=self._header) as txn:
                header = list(islice(txn.cursor(), 3))
            if [key for key, _ in header] != [DIGESTS_KEY, VERSION_KEY]:
                raise Mismatch("its keys are wrong")
            parse_header(header[1][1], header[0][1], self._path)
        except (*CORRUPTION, CorruptionError) as error:
            raise self._report("its schema version or its digests are corrupt") from error

    def _read_header(self, txn: ReadTxn | None = None) -> tuple[int, Sequence[int]]:
        with self._env.begin() if txn is None else nullcontext(txn) as read:
            version, digests = (read.get(key, None, self._header) for key in (VERSION_KEY, DIGESTS_KEY))
        return parse_header(version, digests, self._path)

    def _open(self, name: str, earlier: Tables | None) -> Table:
        try:
            db = open_db(self._env, disk_name(name), has_duplicates=name in DUP_TABLES, create=False)
        except lmdb.NotFoundError:
            raise self._report(f"not a complete raftkv store: the table {name} is missing") from None
        if earlier is None:
            return _table_class(name)(name, db, self._report)
        table: Table = getattr(earlier, name)
        table.db, table.hidden_pages = db, 0
        return table

    def _report(self, found: str) -> CorruptionError:
        error = CorruptionError(self._path, found, REBUILD)
        if self._on_corrupt is not None:
            self._on_corrupt(error)
        return error


def _table_class(name: str) -> type[Table]:
    if name in DUP_TABLES:
        return History
    return CheckedEvents if name == "events" else CheckedTable


def open_db(
    env: lmdb.Environment, name: bytes, txn: WriteTxn | None = None, *, has_duplicates: bool, create: bool = True
) -> Db:
    return env.open_db(name, txn=txn, dupsort=has_duplicates, dupfixed=has_duplicates, create=create)


def create_tables(env: lmdb.Environment, path: Path) -> OpenTables:
    """Makes an empty environment an empty store of the current format."""
    digests = []
    with env.begin(write=True) as txn:
        for name in Tables._fields:
            db = open_db(env, disk_name(name), txn, has_duplicates=name in DUP_TABLES)
            table = _table_class(name)(name, db, partial(CorruptionError, path, remedy=REBUILD))
            if isinstance(table, CheckedTable):
                table.create(txn)
            digests.append(table.digest)
        header = env.open_db(HEADER_TABLE, txn=txn)
        txn.put(VERSION_KEY, pack_u64(SCHEMA_VERSION), db=header)
        txn.put(DIGESTS_KEY, pack_digests(digests), db=header)
    return OpenTables(env, path)


def make_data_file(directory: Path) -> None:
    """Creates an empty, synced store in an existing directory. Raises OSError or lmdb.Error, also if the disk is
    full."""
    path = directory / DATA_NAME
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        start_file(fd, path)
        with closing(open_file(path, _NEW_STORE_BYTES, readonly=False)) as env:
            # LMDB reports an I/O error if only a part of a write fits.
            os.posix_fallocate(fd, 0, _NEW_STORE_BYTES)
            create_tables(env, path)
        os.fsync(fd)
    finally:
        os.close(fd)


def consistent_index(txn: ReadTxn, meta: Table) -> tuple[int, int]:
    """(consistent index, term) of a snapshot; (0, 0) if nothing was applied yet."""
    try:
        return unpack_consistent_index(meta.get(txn, Meta.CONSISTENT_INDEX) or bytes(16))
    except SchemaError as error:
        raise meta.corrupt(error) from error


@contextmanager
def lmdb_errors(path: Path) -> Iterator[None]:
    """Raises `from_lmdb` in place of an error of LMDB."""
    try:
        yield
    except lmdb.Error as error:
        raise from_lmdb(error, path) from error


def from_lmdb(error: lmdb.Error, path: Path) -> Exception:
    """The exception to raise for an error of LMDB, or of the kernel below it. `path`: the affected file."""
    code = error.code
    if code in FULL_ERRNOS:
        return NoSpaceError(f"{path}: the disk is full")
    if code is not None and code > 0:
        return OSError(code, os.strerror(code), str(path))
    if isinstance(error, (*CORRUPTION, lmdb.InvalidError, lmdb.VersionMismatchError)):
        return CorruptionError(path, str(error), REBUILD)
    return BackendError(f"{path}: {error}")

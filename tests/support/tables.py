"""The tables of a store without a Backend, for tests of the state machines."""

import os
from pathlib import Path

import lmdb

from raftkv.storage.backend.environment import OpenTables, create_tables
from raftkv.storage.backend.schema import Tables


def open_tables(directory: Path | str) -> tuple[lmdb.Environment, OpenTables]:
    """Creates the store if there is none."""
    is_new = not Path(directory, "data.mdb").exists()
    env = lmdb.open(os.fspath(directory), map_size=1 << 30, sync=False, metasync=False, max_dbs=len(Tables._fields) + 1)
    return env, (create_tables if is_new else OpenTables)(env, Path(directory))

"""Creates a member with very many keys in seconds, the way a restore from etcd does."""

from __future__ import annotations

from collections.abc import Iterable

from raftkv.config.loader import load
from raftkv.pb import kv_pb2
from raftkv.pb.splice import framed
from raftkv.server.bootstrap.data_dir import Ids
from raftkv.server.bootstrap.initial_cluster import GENESIS, static_initial_cluster
from raftkv.state.mvcc.loader import load_history, set_revisions
from raftkv.storage.backend.durability.datadir import install, make_directory
from raftkv.storage.backend.schema import Meta, pack_consistent_index
from raftkv.storage.backend.snapshot.new_store import NewStore
from raftkv.storage.backend.snapshot.received import claim_store
from raftkv.storage.wal.wal import Wal
from raftkv.system.member_paths import MemberPaths
from raftkv.tools.snapshot.restore import own_store
from tests.support.processes import Server

REVISION = 2


def preload(server: Server, pairs: Iterable[tuple[bytes, bytes]]) -> None:
    """Before its first start. All keys are written at REVISION, which is also the compact revision."""
    revisions = kv_pb2.KeyValue(create_revision=REVISION, mod_revision=REVISION, version=1).SerializeToString()
    history = (
        (REVISION, sub, key, REVISION, 1, 0, framed(b"\x0a", key) + revisions + framed(b"\x2a", value))
        for sub, (key, value) in enumerate(pairs)
    )
    config = load([str(flag) for flag in server.config().flags()], {})
    initial, store_dir = static_initial_cluster(config), MemberPaths(config.data_dir).store
    for directory in (store_dir, config.wal_dir):
        make_directory(directory)
    store = NewStore(store_dir / "loaded", 1 << 30)
    load_history(store, history, lambda *_: None, compress=False)
    set_revisions(store, REVISION, REVISION, REVISION)
    store.tables.meta.put(store.txn, Meta.CONSISTENT_INDEX, pack_consistent_index(1, 1))
    store.finish()
    claim_store(store.path, initial.member_id)
    install(store_dir, store.path)
    ids = Ids.new(initial)
    own_store(store_dir, initial, ids.data_id, bump=0)
    Wal.create(config.wal_dir, ids.encode(), base=GENESIS).close()

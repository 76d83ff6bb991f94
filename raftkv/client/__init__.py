"""The Python client for raftkv, and for any other etcd v3 server.

>>> from raftkv.client import Client
>>> with Client("127.0.0.1:2379") as client:
...     client.put("greeting", "hello")
...     print(client.get("greeting").text)
hello

`AsyncClient` is the asyncio variant: it has the same methods, which are awaited. See docs/guide/client.md. Names that
are not listed here, and modules whose name starts with an underscore, may change in any release.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Final

from raftkv.client._errors import (
    ClusterRestored,
    Compacted,
    Conflict,
    EtcdError,
    LeaseLost,
    LockTimeout,
    NotFound,
    NotLeader,
    OutcomeUnknown,
    PermissionDenied,
    Refused,
    Unavailable,
)
from raftkv.client._sync.cache import Cache
from raftkv.client._sync.client import Client
from raftkv.client._sync.election import Election, Leadership
from raftkv.client._sync.lease import Lease
from raftkv.client._sync.lock import Lock
from raftkv.client._sync.transaction import Transaction
from raftkv.client._sync.txn import Txn
from raftkv.client._sync.watch import Watch
from raftkv.client._txn import Compare, Key, Op
from raftkv.client._values import (
    Alarm,
    Child,
    DeleteResult,
    Event,
    HashKV,
    Header,
    KeyValue,
    LeaseInfo,
    Member,
    Permission,
    PutResult,
    RangeResult,
    Status,
    TxnResult,
    WatchAnswer,
)
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.client._aio.cache import AsyncCache
    from raftkv.client._aio.client import AsyncClient
    from raftkv.client._aio.election import AsyncElection, AsyncLeadership
    from raftkv.client._aio.lease import AsyncLease
    from raftkv.client._aio.lock import AsyncLock
    from raftkv.client._aio.transaction import AsyncTransaction
    from raftkv.client._aio.txn import AsyncTxn
    from raftkv.client._aio.watch import AsyncWatch

__all__ = [
    "Alarm",
    "AsyncCache",
    "AsyncClient",
    "AsyncElection",
    "AsyncLeadership",
    "AsyncLease",
    "AsyncLock",
    "AsyncTransaction",
    "AsyncTxn",
    "AsyncWatch",
    "Cache",
    "Child",
    "Client",
    "ClusterRestored",
    "Code",
    "Compacted",
    "Compare",
    "Conflict",
    "DeleteResult",
    "Election",
    "EtcdError",
    "Event",
    "HashKV",
    "Header",
    "Key",
    "KeyValue",
    "Leadership",
    "Lease",
    "LeaseInfo",
    "LeaseLost",
    "Lock",
    "LockTimeout",
    "Member",
    "NotFound",
    "NotLeader",
    "Op",
    "OutcomeUnknown",
    "Permission",
    "PermissionDenied",
    "PutResult",
    "RangeResult",
    "Refused",
    "Status",
    "Transaction",
    "Txn",
    "TxnResult",
    "Unavailable",
    "Watch",
    "WatchAnswer",
]

_FOR_ASYNCIO: Final = {
    "AsyncCache": "cache",
    "AsyncClient": "client",
    "AsyncElection": "election",
    "AsyncLeadership": "election",
    "AsyncLease": "lease",
    "AsyncLock": "lock",
    "AsyncTransaction": "transaction",
    "AsyncTxn": "txn",
    "AsyncWatch": "watch",
}
"""The module of each asyncio class. They are imported on first use, so that synchronous programs, such as the CLI, do
not load asyncio."""


def __getattr__(name: str) -> object:
    if name not in _FOR_ASYNCIO:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}._aio.{_FOR_ASYNCIO[name]}"), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})

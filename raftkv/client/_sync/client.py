# Generated from _aio/client.py by _make_sync.py: edit that file instead.
"""The client: the key-value API, and the entry point to everything else."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from raftkv.client._endpoints import load_tls, parse_endpoints
from raftkv.client._environment import client_arguments
from raftkv.client._interval import Data, LeaseLike, encoded, interval
from raftkv.client._methods import COMPACT, DELETE, LOCAL_RANGE, PUT, RANGE, REVISION_AT, TIME_OF, Method
from raftkv.client._requests import SortBy, delete_request, get_request, put_request, range_request
from raftkv.client._sync.auth import Auth
from raftkv.client._sync.cache import Cache
from raftkv.client._sync.calls import Calls, Cluster, Credentials
from raftkv.client._sync.children import Children
from raftkv.client._sync.election import Election
from raftkv.client._sync.lease import Lease
from raftkv.client._sync.leases import Leases
from raftkv.client._sync.lock import Lock
from raftkv.client._sync.maintenance import Maintenance
from raftkv.client._sync.members import Members
from raftkv.client._sync.pages import pages
from raftkv.client._sync.transaction import Transaction, transact
from raftkv.client._sync.txn import Txn
from raftkv.client._sync.watch import Watch
from raftkv.client._values import (
    Child,
    DeleteResult,
    KeyValue,
    PutResult,
    RangeResult,
    delete_result,
    first_kv,
    put_result,
    range_result,
)
from raftkv.pb import history_pb2, rpc_pb2

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from raftkv.rpc.tls.contexts import Tls

    Response = TypeVar("Response", bound=Message)
    T = TypeVar("T")

DEFAULT_ENDPOINT: Final = "127.0.0.1:2379"
DEFAULT_TIMEOUT_S: Final = 5.0
MAX_TIMEOUT_S: Final = 7 * 86400.0
"""Longer timeouts are capped at this: the kernel counts milliseconds, and overflows at 25 days."""


class Client:
    """A client for raftkv, or for any other etcd v3 server.

    >>> with Client("127.0.0.1:2379") as client:
    ...     client.put("greeting", "hello")
    ...     kv = client.get("greeting")
    ...     print(kv.text)
    hello

    `endpoints`: one or more members of a cluster, as `host:port`, `https://host:port` or `unix:///path`, in a list or a
    comma-separated string. The client uses the first one that responds.
    `user`, `password`: or combined as `user="name:password"`. A function as `password` is called at each login.
    `ca`, `cert`, `key`: PEM files for TLS: the trusted CA, and this client's certificate and key. With `ca` or `cert`,
    addresses without a scheme use https. `verify=False` accepts any server certificate.
    `timeout`: seconds that a call may take, including retries.
    `connect_timeout`: seconds to wait for a connection to one member; by default its share of `timeout`.
    `token`: a JWT to present instead of logging in.
    `require_leader=False`: a member without a leader holds calls and watches until there is one, instead of failing
    them. This suits a client that has only one endpoint.
    `refresh_endpoints`: every so many seconds, add the client URLs of the cluster's members to the endpoints, and drop
    those of removed members. The given endpoints always stay.
    `wait_for_ready=True`: the first call also waits up to `timeout` for a member to listen, instead of failing at once.
    It always waits for one that listens and is still starting.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] = DEFAULT_ENDPOINT,
        *,
        user: str | None = None,
        password: str | Callable[[], str] | None = None,
        ca: str | None = None,
        cert: str | None = None,
        key: str | None = None,
        verify: bool = True,
        timeout: float = DEFAULT_TIMEOUT_S,
        connect_timeout: float | None = None,
        token: str | None = None,
        require_leader: bool = True,
        refresh_endpoints: float | None = None,
        wait_for_ready: bool = False,
    ) -> None:
        addresses = parse_endpoints(endpoints, prefers_tls=bool(ca or cert))
        tls: Tls | None = load_tls(addresses, ca or "", cert or "", key or "", verify)
        credentials = _credentials(user, password)
        timeout = _usable_timeout(timeout)
        connect_timeout = None if connect_timeout is None else _usable_timeout(connect_timeout, "connect_timeout")
        refresh_s = None if refresh_endpoints is None else _usable_timeout(refresh_endpoints, "refresh_endpoints")
        cluster = Cluster(
            addresses, tls, credentials, timeout, require_leader, connect_timeout, refresh_s, wait_for_ready
        )
        if token:
            cluster.set_token(token)
        self._use(Calls(cluster, timeout))

    @classmethod
    def from_env(cls, **arguments: Any) -> Self:
        """A client configured by etcdctl's variables, such as ETCDCTL_ENDPOINTS. Raises ValueError for a bad value.

        `arguments`: those of the constructor. They override the variables.
        """
        return cls(**client_arguments(os.environ, arguments))

    def _use(self, calls: Calls) -> None:
        self._calls = calls
        self.leases: Leases = Leases(calls)
        """Leases by id. The `lease` method returns one that renews itself."""
        self.auth: Auth = Auth(calls)
        """Users and roles."""
        self.members: Members = Members(calls)
        """The members of the cluster."""
        self.maintenance: Maintenance = Maintenance(calls)
        """Status, alarms, defragmentation and snapshots."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def close(self) -> None:
        """End all watches and caches, stop renewing all leases, and close all connections.

        Leases and locks count as lost, but are not revoked: their keys stay until the TTL has passed. This includes
        everything that the clients from `with_timeout` and `namespace` have started. A later call reconnects.
        """
        self._calls.cluster.close()

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The endpoints as URLs."""
        return tuple(str(each.endpoint) for each in self._calls.cluster.members)

    def with_timeout(self, timeout: float) -> Self:
        """A client that shares this one's connections, with a different timeout.

        >>> client.with_timeout(0.5).get("greeting")
        """
        return self._sibling(_usable_timeout(timeout), self._calls.namespace)

    def namespace(self, prefix: Data) -> Self:
        """A client that shares this one's connections, and sees only the keys under `prefix`, without that prefix.

        >>> client.namespace("app/").put("greeting", "hello")  # writes app/greeting

        This applies to transactions, watches, caches, locks and elections too, but not to the permissions of roles.
        """
        return self._sibling(self._calls.timeout_s, self._calls.namespace + encoded(prefix))

    def _sibling(self, timeout_s: float, namespace: bytes) -> Self:
        other = type(self).__new__(type(self))
        other._use(Calls(self._calls.cluster, timeout_s, namespace))
        return other

    # --- one key ------------------------------------------------------------------------------------------------------

    def get(self, key: Data, *, revision: int = 0, serializable: bool = False) -> KeyValue | None:
        """Read one key; None if it does not exist.

        >>> kv = client.get("greeting")
        >>> kv.value, kv.text, kv.mod_revision

        `revision`: read as of that revision. Raises Compacted if it has been compacted.
        `serializable`: the member reads its local state. This is faster and works without a leader, but may be stale.
        """
        request = get_request(key, revision, serializable)
        return first_kv(self._calls.call(LOCAL_RANGE if serializable else RANGE, request))

    def put(
        self,
        key: Data,
        value: Data,
        *,
        lease: LeaseLike = 0,
        ttl: int | None = None,
        previous: bool = False,
        keep_value: bool = False,
        keep_lease: bool = False,
    ) -> PutResult:
        """Store a value.

        >>> client.put("greeting", "hello")

        `lease`: delete the key when this lease expires. `previous`: return the previous value.
        `ttl`: delete the key after this many seconds, by a new lease of its own. The server may increase a short one.
        `keep_value`: change only the lease; pass an empty value. `keep_lease`: change only the value.
        Both require an existing key.
        """
        request = put_request(key, value, lease, previous, keep_value, keep_lease)
        if ttl is not None:
            if request.lease or keep_lease:
                raise TypeError("specify only one of ttl, lease and keep_lease")
            if not isinstance(ttl, int) or ttl < 1:
                raise ValueError(f"ttl is {ttl!r}; it must be a positive whole number of seconds")
            request.lease = self.leases.grant(ttl).id
        return put_result(self._calls.call(PUT, request))

    def delete(
        self,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        start: Data | None = None,
        end: Data | None = None,
        previous: bool = False,
    ) -> DeleteResult:
        """Delete one key, or a range of keys. The result is true if anything was deleted.

        >>> client.delete("greeting")
        >>> client.delete(prefix="jobs/").deleted

        Keys are selected as in `range`. `previous`: return the deleted keys and values.
        """
        return delete_result(self._calls.call(DELETE, delete_request(key, prefix, start, end, previous)))

    # --- several keys -------------------------------------------------------------------------------------------------

    def range(
        self,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        start: Data | None = None,
        end: Data | None = None,
        limit: int = 0,
        sort: SortBy | None = None,
        descending: bool = False,
        keys_only: bool = False,
        count_only: bool = False,
        revision: int = 0,
        serializable: bool = False,
        min_mod_revision: int = 0,
        max_mod_revision: int = 0,
        min_create_revision: int = 0,
        max_create_revision: int = 0,
    ) -> RangeResult:
        """Read a range of keys, in key order unless `sort` is given.

        >>> for kv in client.range(prefix="jobs/"):
        ...     print(kv.key, kv.text)

        Select the keys by `prefix`, or from `start` (inclusive) to `end` (exclusive). The default is all keys.
        For large ranges use `scan` or `pages`, which paginate.
        """
        request = range_request(
            key,
            prefix,
            start,
            end,
            limit=limit,
            sort=sort,
            descending=descending,
            keys_only=keys_only,
            count_only=count_only,
            revision=revision,
            serializable=serializable,
            min_mod_revision=min_mod_revision,
            max_mod_revision=max_mod_revision,
            min_create_revision=min_create_revision,
            max_create_revision=max_create_revision,
        )
        return range_result(self._calls.call(LOCAL_RANGE if serializable else RANGE, request), revision)

    def count(
        self,
        *,
        prefix: Data | None = None,
        start: Data | None = None,
        end: Data | None = None,
        revision: int = 0,
        serializable: bool = False,
    ) -> int:
        """Count the keys in a range."""
        found = self.range(
            prefix=prefix, start=start, end=end, count_only=True, revision=revision, serializable=serializable
        )
        return found.total

    def pages(
        self,
        *,
        prefix: Data | None = None,
        start: Data | None = None,
        end: Data | None = None,
        size: int = 1000,
        keys_only: bool = False,
        revision: int = 0,
        serializable: bool = False,
    ) -> Iterator[RangeResult]:
        """Iterate over a range in pages of `size` keys, all as of the first page's revision.

        >>> for page in client.pages(prefix="jobs/", size=500):
        ...     print(len(page), page.more)

        Raises Compacted if that revision is compacted before the last page was read.
        """
        if size < 1:
            raise ValueError("a page must have at least one key")
        first, last = interval(None, prefix, start, end, everything=True)
        for page in pages(self._calls, first, last, size, keys_only, revision, serializable):
            yield page

    def scan(
        self,
        *,
        prefix: Data | None = None,
        start: Data | None = None,
        end: Data | None = None,
        keys_only: bool = False,
        revision: int = 0,
        serializable: bool = False,
    ) -> Iterator[KeyValue]:
        """Iterate over the keys of a range, fetched in pages as of one revision.

        >>> for kv in client.scan(prefix="jobs/"):
        ...     print(kv.key)
        """
        for page in self.pages(
            prefix=prefix,
            start=start,
            end=end,
            keys_only=keys_only,
            revision=revision,
            serializable=serializable,
        ):
            for kv in page:
                yield kv

    def children(self, prefix: Data = "", *, serializable: bool = False) -> Iterator[Child]:
        """Iterate over the keys and prefixes directly below `prefix`, in key order. Raises PermissionDenied if the user
        may read nothing there.

        >>> for child in client.children("jobs/"):
        ...     print(child.name, child.is_prefix, child.keys)

        Keys are grouped up to the next slash after `prefix`, so "jobs" yields `jobs/` itself. Names and counts cover
        only the keys that the user may read. `serializable`: as in `get`.

        Unlike `scan` it is not a snapshot: a child that exists throughout appears exactly once, but writes during the
        iteration may or may not show.
        """
        for child in Children(self._calls, encoded(prefix), serializable):
            yield child

    def txn(self) -> Txn:
        """Start building a transaction.

        >>> sold = client.txn().when(Key("stock").value == "1").then(Op.put("stock", "0")).commit()
        >>> if sold: ...
        """
        return Txn(self._calls)

    def transact(self, work: Callable[[Transaction], T]) -> T:
        """Run a read-modify-write function atomically, and return its result. Raises Conflict after the timeout.

        >>> def visit(txn):
        ...     kv = txn.get("visits")
        ...     txn.put("visits", str(int(kv.text) + 1 if kv else 1))
        >>> client.transact(visit)

        If a key that `work` read changes before the commit, `work` is called again, so it must have no other effects.
        If it raises an exception, nothing is written.
        """
        return transact(self._calls, work)

    def compact(self, revision: int, *, physical: bool = False) -> None:
        """Discard the history before this revision.

        `physical`: return only when the space has been freed.
        """
        self._calls.call(COMPACT, rpc_pb2.CompactionRequest(revision=revision, physical=physical))

    def revision_at(self, time: datetime) -> int:
        """The latest revision at the end of that second (raftkv only). `time` needs a time zone.

        >>> noon = datetime(2026, 12, 21, 12, tzinfo=UTC)
        >>> client.get("greeting", revision=client.revision_at(noon))

        Raises Compacted if that revision has been compacted, and Refused if the store did not exist yet. etcd always
        raises Refused.
        """
        if time.tzinfo is None:
            raise ValueError(f"{time} has no time zone, so it is ambiguous")
        request = history_pb2.RevisionAtRequest(time=int(time.timestamp()))
        return self._calls.call(REVISION_AT, request).revision

    def time_of(self, revision: int) -> datetime | None:
        """When that revision was written, in UTC, or None if unknown (raftkv only).

        >>> client.time_of(kv.mod_revision)

        It is accurate to the second for a week, and then to the minute. Only raftkv knows this: etcd raises Refused.
        """
        response = self._calls.call(TIME_OF, history_pb2.TimeOfRequest(revision=revision))
        return datetime.fromtimestamp(response.time, UTC) if response.time else None

    def call(self, method: str, request: Message, answer: type[Response], *, repeatable: bool = False) -> Response:
        """Call any other unary gRPC method, with the messages in `raftkv.pb`.

        >>> from raftkv.pb import rpc_pb2
        >>> client.call("etcdserverpb.Maintenance/Hash", rpc_pb2.HashRequest(), rpc_pb2.HashResponse)

        `answer`: the response type. `repeatable`: the request is idempotent, so it may be retried.
        """
        return self._calls.call(Method(f"/{method}".encode(), answer, repeatable, False), request)

    # --- watches, leases, locks and elections -------------------------------------------------------------------------

    def watch(
        self,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        start: Data | None = None,
        end: Data | None = None,
        revision: int = 0,
        previous: bool = False,
        puts: bool = True,
        deletes: bool = True,
    ) -> Watch:
        """Watch a key or a range for changes. Keys are selected as in `range`.

        >>> with client.watch(prefix="jobs/") as events:
        ...     for event in events:
        ...         print(event.kind, event.key, event.text)

        `revision`: start with the changes of this revision; 0 means the next change.
        `previous`: include each key's previous value. `puts`, `deletes`: which kinds of events to report.

        The watch reconnects automatically, without losing or duplicating events. Raises Compacted if the history that
        it needs has been compacted, and ClusterRestored if that was replaced.
        """
        first, last = interval(key, prefix, start, end, everything=True)
        return Watch(self._calls, first, last, revision, previous, puts, deletes)

    def cache(self, prefix: Data) -> Cache:
        """A local copy of the keys under `prefix` that updates itself inside `with`.

        >>> with client.cache("config/") as config:
        ...     print(config.get("config/colour"))
        """
        return Cache(self._calls, prefix)

    def lease(self, ttl: int) -> Lease:
        """A lease that renews itself inside `with`, and is then revoked.

        >>> with client.lease(10) as lease:
        ...     client.put("workers/7", "ready", lease=lease)

        `ttl`: seconds after which the keys are deleted if this process dies.
        """
        return Lease(self._calls, ttl)

    def lock(self, name: Data, *, ttl: int = 10, timeout: float | None = None) -> Lock:
        """A distributed lock.

        >>> with client.lock("reports") as lock:
        ...     write_report(fencing_token=lock.token)

        `ttl`: seconds after which another client gets the lock if this process dies.
        `timeout`: seconds to wait for the lock, after which `with` raises LockTimeout; 0 tries once.
        """
        if timeout is not None and not timeout >= 0:
            raise ValueError(f"timeout is {timeout!r}; it must be a number of seconds, or None to wait forever")
        return Lock(self._calls, name, ttl, timeout)

    def election(self, name: Data, *, ttl: int = 10) -> Election:
        """A leader election.

        >>> with client.election("scheduler").campaign("host-1") as leadership:
        ...     run_schedule()
        """
        return Election(self._calls, name, ttl)


def _credentials(user: str | None, password: str | Callable[[], str] | None) -> Credentials | None:
    if user is None:
        if password is not None:
            raise ValueError("password requires user")
        return None
    if password is None:
        user, colon, password = user.partition(":")
        if not colon:
            raise ValueError('the password is missing: pass password=, or user="name:password"')
    return Credentials(user, password)


def _usable_timeout(timeout: float, name: str = "timeout") -> float:
    if not timeout > 0:
        raise ValueError(f"{name} is {timeout!r}; it must be a positive number of seconds")
    return min(timeout, MAX_TIMEOUT_S)

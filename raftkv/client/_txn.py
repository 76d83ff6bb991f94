"""The building blocks of a transaction: comparisons and operations."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final, Generic, TypeVar, cast

from raftkv.client._interval import Data, LeaseLike, encoded, interval, lease_id
from raftkv.client._requests import SortBy, delete_request, put_request, range_request
from raftkv.client._values import (
    DeleteResult,
    KeyValue,
    OpResult,
    OpResults,
    PutResult,
    RangeResult,
    TxnResult,
    delete_result,
    first_kv,
    header_of,
    put_result,
    range_result,
)
from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    import typing_extensions

    from raftkv.client._values import Header

    # With the default, a plain `Op` is a complete annotation. `typing` supports that only since Python 3.13.
    _R = typing_extensions.TypeVar("_R", bound=OpResult, covariant=True, default=OpResult)
else:
    _R = TypeVar("_R", covariant=True)

_T = TypeVar("_T")
_serials: Final = itertools.count()


class Compare:
    """A comparison for `when`, such as `Key("a").version > 0`. Only the server can evaluate it."""

    __slots__ = ("_message", "_text")

    def __init__(self, message: rpc_pb2.Compare, text: str) -> None:
        self._message: Final = message
        self._text: Final = text

    def __bool__(self) -> bool:
        raise TypeError(f"only the server can evaluate {self._text}: pass it to txn().when(...)")

    def __repr__(self) -> str:
        return f"<{self._text}>"


class Field(Generic[_T]):
    """One property of a key, to compare with `==`, `!=`, `<` or `>`, and numbers also with `<=` and `>=`."""

    __slots__ = ("_interval", "_name", "_target")
    __hash__ = None  # type: ignore[assignment]  # `==` builds a Compare

    def __init__(
        self, interval: tuple[bytes, bytes], name: str, target: rpc_pb2.Compare.CompareTarget.ValueType
    ) -> None:
        self._interval = interval
        self._name = name
        self._target = target

    def __eq__(self, other: _T) -> Compare:  # type: ignore[override]
        return self._compare(rpc_pb2.Compare.EQUAL, "==", other)

    def __ne__(self, other: _T) -> Compare:  # type: ignore[override]
        return self._compare(rpc_pb2.Compare.NOT_EQUAL, "!=", other)

    def __lt__(self, other: _T) -> Compare:
        return self._compare(rpc_pb2.Compare.LESS, "<", other)

    def __gt__(self, other: _T) -> Compare:
        return self._compare(rpc_pb2.Compare.GREATER, ">", other)

    def __le__(self, other: int) -> Compare:
        return self._compare(rpc_pb2.Compare.LESS, "<", self._number(other) + 1)

    def __ge__(self, other: int) -> Compare:
        return self._compare(rpc_pb2.Compare.GREATER, ">", self._number(other) - 1)

    def _number(self, other: object) -> int:
        if not isinstance(other, int) or self._target == rpc_pb2.Compare.VALUE:
            raise TypeError("etcd compares values only with ==, !=, < and >")
        return other

    def _compare(self, result: rpc_pb2.Compare.CompareResult.ValueType, sign: str, other: object) -> Compare:
        first, last = self._interval
        message = rpc_pb2.Compare(result=result, target=self._target, key=first, range_end=last)
        if self._target == rpc_pb2.Compare.VALUE:
            message.value = encoded(cast(Data, other))
        elif self._target == rpc_pb2.Compare.LEASE:
            message.lease = lease_id(cast(LeaseLike, other))
        elif not isinstance(other, int):
            raise TypeError(f"{self._name} is a number, not {type(other).__name__}")
        else:
            setattr(message, self._name, other)
        return Compare(message, f"{self._name} of {first!r} {sign} {other!r}")


class Key:
    """A key or a range in the comparisons of a transaction. For a range, all keys must match.

    >>> Key("stock").value == "1"
    <value of b'stock' == '1'>
    >>> Key("stock").version > 0
    <version of b'stock' > 0>
    """

    __slots__ = ("_interval",)

    def __init__(
        self,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        start: Data | None = None,
        end: Data | None = None,
    ) -> None:
        self._interval = interval(key, prefix, start, end)

    @property
    def value(self) -> Field[Data]:
        """The value; any comparison of it fails if the key does not exist."""
        return Field(self._interval, "value", rpc_pb2.Compare.VALUE)

    @property
    def version(self) -> Field[int]:
        """The number of puts since creation; 0 if the key does not exist."""
        return Field(self._interval, "version", rpc_pb2.Compare.VERSION)

    @property
    def create_revision(self) -> Field[int]:
        """The revision that created the key; 0 if it does not exist."""
        return Field(self._interval, "create_revision", rpc_pb2.Compare.CREATE)

    @property
    def mod_revision(self) -> Field[int]:
        """The revision of the last put; 0 if the key does not exist."""
        return Field(self._interval, "mod_revision", rpc_pb2.Compare.MOD)

    @property
    def lease(self) -> Field[LeaseLike]:
        """The attached lease; 0 if there is none."""
        return Field(self._interval, "lease", rpc_pb2.Compare.LEASE)

    def exists(self) -> Compare:
        """Holds if the key exists."""
        return self.create_revision > 0

    def missing(self) -> Compare:
        """Holds if the key does not exist."""
        return self.create_revision == 0


class Op(Generic[_R]):
    """An operation in a transaction. Its static methods mirror the client's methods of the same names."""

    __slots__ = ("_message", "_read", "_serial")

    def __init__(self, message: rpc_pb2.RequestOp, read: Callable[[rpc_pb2.ResponseOp], _R]) -> None:
        self._message: Final = message
        self._read: Final = read
        self._serial: Final = next(_serials)

    @staticmethod
    def put(
        key: Data,
        value: Data,
        *,
        lease: LeaseLike = 0,
        previous: bool = False,
        keep_value: bool = False,
        keep_lease: bool = False,
    ) -> Op[PutResult]:
        """Store a value."""
        request = put_request(key, value, lease, previous, keep_value, keep_lease)
        return Op(rpc_pb2.RequestOp(request_put=request), lambda response: put_result(response.response_put))

    @staticmethod
    def get(key: Data) -> Op[KeyValue | None]:
        """Read one key."""
        request = range_request(key)
        return Op(rpc_pb2.RequestOp(request_range=request), lambda response: first_kv(response.response_range))

    @staticmethod
    def range(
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
    ) -> Op[RangeResult]:
        """Read a range of keys."""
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
        )
        return Op(rpc_pb2.RequestOp(request_range=request), lambda response: range_result(response.response_range))

    @staticmethod
    def delete(
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        start: Data | None = None,
        end: Data | None = None,
        previous: bool = False,
    ) -> Op[DeleteResult]:
        """Delete one key, or a range of keys."""
        request = delete_request(key, prefix, start, end, previous)
        return Op(
            rpc_pb2.RequestOp(request_delete_range=request),
            lambda response: delete_result(response.response_delete_range),
        )

    @staticmethod
    def txn(when: Iterable[Compare], then: Iterable[Op] = (), otherwise: Iterable[Op] = ()) -> Op[TxnResult]:
        """A nested transaction."""
        plan = TxnPlan()
        plan.when += when
        plan.then += then
        plan.otherwise += otherwise
        return Op(rpc_pb2.RequestOp(request_txn=plan.request()), lambda response: plan.result(response.response_txn))


class TxnPlan:
    """The comparisons and operations of a transaction."""

    __slots__ = ("otherwise", "then", "when")

    def __init__(self) -> None:
        self.when: list[Compare] = []
        self.then: list[Op] = []
        self.otherwise: list[Op] = []

    def request(self) -> rpc_pb2.TxnRequest:
        return rpc_pb2.TxnRequest(
            compare=[each._message for each in self.when],
            success=[each._message for each in self.then],
            failure=[each._message for each in self.otherwise],
        )

    @property
    def reads_only(self) -> bool:
        """It changes nothing, so it may be retried."""
        return all(each._message.WhichOneof("request") == "request_range" for each in (*self.then, *self.otherwise))

    def result(self, response: rpc_pb2.TxnResponse) -> TxnResult:
        done = self.then if response.succeeded else self.otherwise
        results = OpResults(op._read(each) for op, each in zip(done, response.responses, strict=True))
        results.serials = tuple(op._serial for op in done)
        header: Header = header_of(response.header)
        return TxnResult(header, response.succeeded, results)

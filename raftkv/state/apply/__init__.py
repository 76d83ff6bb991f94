"""raftkv.state.apply: applies committed log entries and returns their results.

Start with `applier`. `batch` has the format of an entry, `handlers` executes each request, `txn` runs transactions,
`access` checks permissions, and `state_hash` computes the hash by which members notice that their states differ.
"""

from raftkv.state.apply.access import check_access
from raftkv.state.apply.alarms import CORRUPT, NOSPACE, Alarms
from raftkv.state.apply.applier import Applier, LongApplied, Policy
from raftkv.state.apply.batch import (
    AUTH_CHANGES,
    CLIENT_KINDS,
    HASHED_RESPONSES,
    ITEM_BYTES,
    LOCAL_RESPONSES,
    Batch,
    Kind,
    count_requests,
    decode_as_user,
    decode_batch,
    encode_as_user,
    encode_batch,
    measure_entry,
    origin_of,
    uncompressed_bytes,
)
from raftkv.state.apply.errors import (
    ApplyError,
    CorruptAlarm,
    MalformedEntry,
    NoSpaceAlarm,
    QuotaExceeded,
    QuotaNotFound,
    QuotasUnsupported,
    ResponseTooLarge,
    TooManyQuotas,
)
from raftkv.state.apply.growth import COPIES_OF_VALUE, Growth, batch_growth, reserve_record
from raftkv.state.apply.member_change import MemberChange, encode_member_change
from raftkv.state.apply.quota import LEASE_GRANT_COST_BYTES, txn_cost
from raftkv.state.apply.read_only_txn import ReadOnlyTxn
from raftkv.state.apply.results import Applied, Response, Result
from raftkv.state.apply.state_hash import RecentHashes, first_difference
from raftkv.state.apply.state_machines import StateMachines

__all__ = [
    "AUTH_CHANGES",
    "CLIENT_KINDS",
    "COPIES_OF_VALUE",
    "CORRUPT",
    "HASHED_RESPONSES",
    "ITEM_BYTES",
    "LEASE_GRANT_COST_BYTES",
    "LOCAL_RESPONSES",
    "NOSPACE",
    "Alarms",
    "Applied",
    "Applier",
    "ApplyError",
    "Batch",
    "CorruptAlarm",
    "Growth",
    "Kind",
    "LongApplied",
    "MalformedEntry",
    "MemberChange",
    "NoSpaceAlarm",
    "Policy",
    "QuotaExceeded",
    "QuotaNotFound",
    "QuotasUnsupported",
    "ReadOnlyTxn",
    "RecentHashes",
    "Response",
    "ResponseTooLarge",
    "Result",
    "StateMachines",
    "TooManyQuotas",
    "batch_growth",
    "check_access",
    "count_requests",
    "decode_as_user",
    "decode_batch",
    "encode_as_user",
    "encode_batch",
    "encode_member_change",
    "first_difference",
    "measure_entry",
    "origin_of",
    "reserve_record",
    "txn_cost",
    "uncompressed_bytes",
]

"""One transaction in thirty leaves out its second write.

Broken guarantee: a transaction is atomic. All members do the same, so their hashes are equal. Found by clients
that read all keys of a transaction.
"""

from __future__ import annotations

import sys
import zlib
from typing import Any

from chaos.broken._launch import launch
from raftkv.pb import rpc_pb2
from raftkv.state.apply import txn as transactions
from raftkv.steps import Steps

ONE_IN = 30

_choose = transactions.choose


def choose_most(view: Any, txn: rpc_pb2.TxnRequest, *more: Any) -> Steps[transactions.Choice]:
    choice = yield from _choose(view, txn, *more)
    puts = [place for place, each in enumerate(choice.branch) if isinstance(each, rpc_pb2.PutRequest)]
    if len(puts) > 1 and zlib.crc32(txn.SerializeToString()) % ONE_IN == 0:
        del choice.branch[puts[1]]
    return choice


if __name__ == "__main__":
    sys.exit(launch(transactions, "choose", choose_most))

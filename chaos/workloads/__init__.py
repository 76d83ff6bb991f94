"""What clients do during a run, one module for each workload."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from chaos.workloads.append import Append
from chaos.workloads.base import Visitor, Workload, World
from chaos.workloads.lease import LateLease, Lease, ShortLease
from chaos.workloads.lock import Lock
from chaos.workloads.permission import Permission
from chaos.workloads.register import Register
from chaos.workloads.transaction import Transaction
from chaos.workloads.watch import Watch

__all__ = ["DEFAULT", "WORKLOADS", "Visitor", "Workload", "World"]

WORKLOADS: Final[Mapping[str, type[Workload]]] = {
    each.name: each for each in (Register, Transaction, Append, Watch, Lease, Lock, Permission, ShortLease, LateLease)
}
DEFAULT: Final = tuple(name for name, each in WORKLOADS.items() if each.by_default)

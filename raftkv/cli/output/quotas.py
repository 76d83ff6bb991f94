"""Prints the quotas of prefixes, for `quota`, `du` and `status`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from raftkv.display.escape import visible_name, visible_prefix
from raftkv.display.units import size
from raftkv.observability.health.quotas import QuotaUsage

if TYPE_CHECKING:
    from rich.console import Console

    from raftkv.pb import quota_pb2


def usage_of(quota: quota_pb2.PrefixQuota) -> QuotaUsage:
    return QuotaUsage(visible_prefix(quota.prefix), quota.max_bytes, quota.max_keys, quota.used_bytes, quota.used_keys)


def as_sentence(quota: QuotaUsage) -> str:
    max_bytes = f" of {size(quota.max_bytes)}" if quota.max_bytes else ""
    max_keys = f" of {quota.max_keys:,}" if quota.max_keys else ""
    return f"Quota of {quota.prefix}: {size(quota.used_bytes)}{max_bytes} and {quota.used_keys:,}{max_keys} keys in use"


def print_quotas(quotas: Iterable[QuotaUsage], screen: Console | None = None) -> None:
    from raftkv.cli.output.pretty import EMPTY, Column, console, table

    screen = screen or console()
    numbers = [Column(title, is_number=True) for title in ("USED", "SIZE", "MAX SIZE", "KEYS", "MAX KEYS")]
    rows = [
        [
            visible_name(each.prefix) if screen.is_terminal else each.prefix,
            f"{each.fraction:.0%}",
            size(each.used_bytes),
            size(each.max_bytes) if each.max_bytes else EMPTY,
            f"{each.used_keys:,}",
            f"{each.max_keys:,}" if each.max_keys else EMPTY,
        ]
        for each in quotas
    ]
    table([Column("QUOTA", "bold"), *numbers], rows, screen)

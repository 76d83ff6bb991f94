"""Runs beside the rounds of a soak. At the end it judges whether each feature ran, and whether anything leaked."""

from __future__ import annotations

import asyncio
import csv
import os
from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from chaos.checkers import leaks
from chaos.checkers.verdict import Result, Verdict, verdict
from chaos.faults.operations import REQUEST_TIMEOUT_S, Context
from chaos.harness.access import CLIENT, access_of
from chaos.harness.member import scrape
from chaos.report.results import Report, Used
from chaos.soak import settings
from chaos.soak.backups import Backups
from chaos.soak.churn import LIMITED, MAX_LIMITED_KEYS, Churn
from chaos.soak.usage import AUDIT, BACKUPS, DATABASE, MEMORY, WAL, Turnover, Usage
from chaos.workloads import Workload, World
from raftkv.client import EtcdError
from raftkv.observability.health.metrics import Metrics
from raftkv.pb import quota_pb2

MAX_SAMPLES: Final = 1000
"""Of each resource. A longer run samples less often, so that its own memory is bounded."""
LOOK_INTERVAL_S: Final = 1.0
RELEASE_TIMEOUT_S: Final = 60.0

_HANDLED: Final = "grpc_server_handled_total"
COUNTERS: Final[Mapping[str, tuple[str, Mapping[str, str]]]] = {
    "TLS handshakes with clients": ("raftkv_tls_handshakes_total", {"port": "client"}),
    "TLS handshakes with peers": ("raftkv_tls_handshakes_total", {"port": "peer"}),
    "certificate reloads": ("raftkv_tls_reloads_total", {}),
    "logins": (_HANDLED, {"grpc_method": "Authenticate", "grpc_code": "OK"}),
    "watch streams": ("grpc_server_started_total", {"grpc_method": "Watch"}),
    "locks": (_HANDLED, {"grpc_method": "Lock", "grpc_code": "OK"}),
    "election campaigns": (_HANDLED, {"grpc_method": "Campaign", "grpc_code": "OK"}),
    "expired leases": ("etcd_debugging_server_lease_expired_total", {}),
    "rejections by a prefix quota": ("raftkv_prefix_quota_rejections_total", {}),
    "audit records": ("raftkv_audit_records_total", {}),
    "compactions": ("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count", {}),
    "defragmentations": ("etcd_disk_backend_defrag_duration_seconds_count", {}),
    "scrubs": ("raftkv_scrub_passes_total", {}),
    "comparisons of stored data": ("raftkv_content_hash_checks_total", {}),
}
"""What must have happened -> the members' metric that counts it, and its labels."""
MUST_END_AT_ZERO: Final = (
    "etcd_debugging_mvcc_watch_stream_total",
    "etcd_debugging_mvcc_watcher_total",
    "raftkv_audit_records_lost_total",
    "raftkv_scrub_bad_pages_total",
    "raftkv_state_hash_differences_total",
    "raftkv_content_hash_differences_total",
)


class Soak:
    """Call `start`, run `observe` during the rounds, then call `finish`. Always call `stop`."""

    def __init__(self, context: Context, seconds: float, clock: Callable[[], float]) -> None:
        self._context = context
        self._seconds = seconds
        self._clock = clock
        self._backups = Backups(context)
        self._visits: Counter[str] = Counter()
        slots = context.cluster.slots
        self._bases = Turnover(self._backups.target, "*/base-*.json")
        self._audits = [Turnover(settings.audit_directory(slot), "audit-*") for slot in slots]
        self._members = {
            slot.name: Usage(
                slot.name,
                partial(getattr, slot, "pid"),
                {
                    DATABASE: slot.directory,
                    WAL: slot.directory / "member" / "wal",
                    AUDIT: settings.audit_directory(slot),
                },
                with_children=True,  # the audit log's writer
            )
            for slot in slots
        }
        self._others = [
            Usage("the backup service", self._backups.pid, {BACKUPS: self._backups.target}),
            Usage("the harness", os.getpid, {}),
        ]

    @property
    def _usages(self) -> list[Usage]:
        return [*(self._members[name] for name in self._context.cluster.names), *self._others]

    def churn(self, world: World) -> Workload:
        endpoints = {slot.name: slot.endpoint for slot in self._context.cluster.slots}
        return Churn(world, access_of(self._context.config, CLIENT), endpoints, self._visits)

    async def start(self) -> None:
        """Raises GaveUpError."""
        admin = self._context.admin
        for request in (
            quota_pb2.QuotaSetRequest(prefix=LIMITED.encode(), max_keys=MAX_LIMITED_KEYS),
            # Never reached, but the checked writes are counted against it.
            quota_pb2.QuotaSetRequest(prefix=b"transaction/", max_bytes=1 << 30),
        ):
            call = partial(admin.client.call, "raftkvpb.Quota/Set", request, quota_pb2.QuotaSetResponse)
            await admin.until_done(call, REQUEST_TIMEOUT_S)
        self._backups.start(settings.period_s(self._seconds))

    def stop(self) -> None:
        self._backups.stop()

    async def observe(self) -> None:
        """Until cancelled."""
        sample_at_s = 0.0
        while True:
            for files in (self._bases, *self._audits):
                files.look()
            if (now_s := self._clock()) >= sample_at_s:
                sample_at_s = now_s + self._seconds / MAX_SAMPLES
                for usage in self._usages:
                    usage.sample(now_s)
            await asyncio.sleep(LOOK_INTERVAL_S)

    def save_progress(self) -> str:
        """Saves the samples so far. Returns a line about the latest ones."""
        self._write_samples()
        latest = ((each.name, each.series[MEMORY][-1].value) for each in self._usages if each.series)
        return "memory: " + ", ".join(f"{name} {MEMORY.text(value)}" for name, value in latest)

    async def finish(self, report: Report) -> None:
        """Adds the verdicts and the resource use to the report. All clients must have stopped."""
        self._write_samples()
        report.used = [
            Used(usage.name, resource.name, resource.is_bytes, *leaks.course(samples), leaks.growth(samples))
            for usage in self._usages
            for resource, samples in usage.series.items()
        ]
        report.features = await self._count_features(report)
        report.add_verdicts(
            [
                all_ran(report.features, report.took_s),
                await self._backups.finish(),
                await self._nothing_is_left(),
                *(leaks.check(usage.name, usage.series) for usage in self._usages),
            ]
        )

    async def _scrape_members(self) -> dict[str, Metrics]:
        return {each.name: await asyncio.to_thread(scrape, each.endpoint) for each in self._context.cluster.members}

    async def _count_features(self, report: Report) -> dict[str, int]:
        members = (await self._scrape_members()).values()
        fills = (each for each in report.timeline if each.fault == "fill" and each.detail.startswith("rejected"))
        return {
            **{
                what: sum(_sum(each, name, **labels) or 0 for each in members)
                for what, (name, labels) in COUNTERS.items()
            },
            "fills of the backend quota": sum(1 for _ in fills),
            "audit files rotated": sum(each.created for each in self._audits),
            "audit files deleted": sum(each.deleted for each in self._audits),
            "backup snapshots taken": self._bases.created,
            "backup snapshots expired": self._bases.deleted,
            "clients that left": self._visits["left"],
            "clients that vanished": self._visits["vanished"],
        }

    async def _nothing_is_left(self) -> Verdict:
        """Finds even one leaked watcher, lease or call, which no trend would show."""
        give_up_s = self._context.now_s() + RELEASE_TIMEOUT_S
        while (left := await self._leftovers()) and self._context.now_s() < give_up_s:
            await asyncio.sleep(LOOK_INTERVAL_S)
        law = "no watcher, lease or call outlives its client; no audit record is lost"
        return verdict("soak", law, f"{len(self._context.cluster.members)} members", left)

    async def _leftovers(self) -> list[str]:
        try:
            leases = await self._context.admin.client.leases.list()
        except EtcdError as error:
            return [f"cannot list the leases: {error}"]
        left = [f"{len(leases)} leases exist"] if leases else []
        for member, metrics in (await self._scrape_members()).items():
            left += (f"{member}: {name} is {value}" for name in MUST_END_AT_ZERO if (value := _sum(metrics, name)) != 0)
            for method in ("Watch", "LeaseKeepAlive", "Lock", "Campaign", "Authenticate", "Put", "Txn", "Range"):
                started = _sum(metrics, "grpc_server_started_total", grpc_method=method) or 0
                if in_flight := started - (_sum(metrics, _HANDLED, grpc_method=method) or 0):
                    left.append(f"{member}: {in_flight} calls of {method} have not ended")
        return left

    def _write_samples(self) -> None:
        with (self._context.directory / "resources.csv").open("w", newline="", encoding="utf-8") as file:
            rows = csv.writer(file)
            rows.writerow(("process", "resource", *leaks.Sample._fields))
            for usage in self._usages:
                for resource, samples in usage.series.items():
                    rows.writerows((usage.name, resource.name, *sample) for sample in samples)


def _sum(metrics: Metrics, name: str, **labels: str) -> int | None:
    """Adds up the series that have these labels. None if there is none, which must not pass for zero."""
    found = [each.value for each in metrics.all(name) if labels.items() <= each.labels.items()]
    return round(sum(found)) if found else None


def all_ran(features: Mapping[str, int], took_s: float) -> Verdict:
    """A feature that was configured but never ran has not been tested."""
    missing = [f"no {what}" for what, count in features.items() if not count]
    found = verdict("soak", "every feature has run", f"{len(features)} counts", missing, len(features))
    if missing and took_s < leaks.MIN_LIFE_S:
        return found._replace(result=Result.UNDECIDED, evidence=("the run may have been too short", *found.evidence))
    return found

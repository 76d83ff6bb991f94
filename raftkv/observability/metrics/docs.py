"""Writes docs/reference/metrics.md from the tables of metrics. `make docs` runs it, and a test compares the result."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator

from raftkv.observability.metrics import etcd_families
from raftkv.observability.metrics.exposition import go_number
from raftkv.observability.metrics.family import Family, Kind
from raftkv.observability.metrics.raftkv_families import OWN_FAMILIES, PROCESS_FAMILIES

HEAD = """\
# Metrics

`GET /metrics` returns Prometheus' text format. It is served on the client URLs, or on `--listen-client-http-urls` if
given. `--listen-metrics-urls` serve it too, already during the start. No token is needed. With `--client-cert-auth`,
https URLs need a client certificate.

Metrics of etcd have etcd's names, types, labels and buckets, so its dashboards and alerts work unchanged. The tables
below say what each metric means, and where raftkv differs from etcd. Metrics that raftkv does not have are
[listed below](#metrics-of-etcd-that-raftkv-does-not-have).

- Metrics without labels exist from the start. Those with labels appear with their first use, except the `grpc_server_*`
  counters, which start at 0 for every method and code.
- Ids of members in labels are lower-case hex.
- A scrape costs 1.4 ms of CPU, 0.9 ms of it on the event loop, in slices of a millisecond.
- `--metrics=extensive` adds `grpc_server_handling_seconds`, the duration of every call. That costs 0.6 µs of CPU for
  each call, two to three per cent of a small one, so it is off by default, as in etcd.

`make docs` writes this page.
"""

SECTIONS = (
    ("Server", etcd_families.SERVER),
    ("Disk and snapshots", etcd_families.DISK),
    ("Network", etcd_families.NETWORK),
    ("Store and leases", etcd_families.MVCC),
    ("gRPC", (*etcd_families.GRPC, *etcd_families.GRPC_EXTENSIVE)),
    ("raftkv's own", OWN_FAMILIES),
    ("Process", PROCESS_FAMILIES),
)

PROCESS = """
There are also `process_cpu_seconds_total`, `process_open_fds`, `process_max_fds`, `process_virtual_memory_bytes`,
`process_resident_memory_bytes` and `process_start_time_seconds`, as in every Prometheus client, and Python's
`python_info` and `python_gc_*` instead of Go's `go_*`. Resident memory includes pages of the store that are mapped into
memory. The kernel frees them when it needs memory.
"""

ABSENT_HEAD = """
## Metrics of etcd that raftkv does not have

The metrics of etcd's proxy (`etcd_grpc_proxy_*`), of its old v2 store (`etcd_debugging_store_*`) and of Go (`go_*`,
`promhttp_*`), and these:

| metric | reason |
|---|---|
"""


def render() -> str:
    return "".join(_parts())


def _parts() -> Iterator[str]:
    yield HEAD
    for title, families in SECTIONS:
        yield f"\n## {title}\n\n"
        yield from _table(families)
    yield PROCESS
    yield ABSENT_HEAD
    for name, why in etcd_families.ABSENT:
        yield f"| `{name}` | {why} |\n"


def _table(families: Iterable[Family]) -> Iterator[str]:
    yield "| name | type | labels | meaning |\n|---|---|---|---|\n"
    for family in families:
        labels = ", ".join(f"`{name}`" for name in family.labels)
        text = family.help.replace("|", r"\|")
        if family.kind is Kind.HISTOGRAM:
            first, second, last = (go_number(family.bounds[at]) for at in (0, 1, -1))
            text += f" Buckets {first}, {second} … {last}."
        if family.differs:
            text += f" *In raftkv:* {family.differs}"
        yield f"| `{family.name}` | {family.kind.value} | {labels} | {text} |\n"


if __name__ == "__main__":
    sys.stdout.write(render())

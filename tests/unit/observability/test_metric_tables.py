"""The tables match the metrics of etcd."""

import pytest

from docs.generate.metrics import ABSENT
from raftkv.observability.metrics.raftkv_families import OWN_FAMILIES
from raftkv.observability.metrics.tables import ALL_FAMILIES, BY_NAME
from tests.e2e.metrics.scrape_support import listed

FROM_CLIENT_LIBRARY = {
    "process_cpu_seconds_total",
    "process_open_fds",
    "process_max_fds",
    "process_virtual_memory_bytes",
    "process_resident_memory_bytes",
    "process_start_time_seconds",
}
NOT_LISTED = {
    "etcd_debugging_mvcc_range_total",  # gone in 3.6
    "process_network_receive_bytes_total",  # not in the list of etcd's metrics
    "process_network_transmit_bytes_total",
}


@pytest.mark.parametrize("name", [name for name, row in listed().items() if not row.absent])
def test_metric_matches_etcds(name: str) -> None:
    """M-01: name, type, labels and buckets."""
    if name in FROM_CLIENT_LIBRARY:
        assert name not in BY_NAME, "it would be exported twice"
        return
    row, family = listed()[name], BY_NAME[name]
    assert (family.kind.value, family.labels, family.bounds) == (row.kind, row.labels, row.bounds)


def test_all_other_metrics_have_the_raftkv_prefix() -> None:
    """M-01, M-04."""
    shown = {name for name, row in listed().items() if not row.absent} - FROM_CLIENT_LIBRARY
    own = {family.name for family in OWN_FAMILIES}
    assert {family.name for family in ALL_FAMILIES} == shown | own
    assert all(name.startswith("raftkv_") for name in own)


def test_missing_etcd_metrics_are_documented() -> None:
    absent = {name for name, row in listed().items() if row.absent}
    documented = {name for names in ABSENT.values() for name in names}
    assert documented == absent | NOT_LISTED
    assert not documented & set(BY_NAME)


def test_names_are_unique_and_help_texts_are_one_line() -> None:
    assert len(BY_NAME) == len(ALL_FAMILIES)
    for family in ALL_FAMILIES:
        assert family.help.endswith(".")
        assert not {"\n", "\\"} & set(family.help)

"""The text format, read with the parser of prometheus_client."""

import pytest
from prometheus_client.parser import text_string_to_metric_families

from raftkv.observability.histogram import Histogram
from raftkv.observability.metrics.exposition import MAX_PREFIXES, Exposition, Reader, go_number
from raftkv.observability.metrics.family import Family, counter, exponential, gauge, histogram
from raftkv.rpc.codes import Code
from tests.e2e.metrics.scrape_support import Page
from tests.support.call_count import calls_during


def page_of(family: Family, read: Reader) -> Page:
    return Page(200, "", "".join(Exposition([family], {family.name: read}).chunks()))


def test_counter_name_gets_no_suffix() -> None:
    """PY-20: no `_total` is added, and there is no `_created` series."""
    page = page_of(counter("etcd_server_health_success", "Checks."), lambda: 3)
    assert page.text == (
        "# HELP etcd_server_health_success Checks.\n"
        "# TYPE etcd_server_health_success counter\n"
        "etcd_server_health_success 3\n"
    )


def test_a_gauge_may_end_in_total() -> None:
    """PY-21."""
    page = page_of(gauge("etcd_mvcc_keys_total", "Keys."), lambda: -1)
    assert (page.types, page.value("etcd_mvcc_keys_total")) == ({"etcd_mvcc_keys_total": "gauge"}, -1)


def test_labelled_family_without_series_is_omitted() -> None:
    """M-03."""
    assert page_of(counter("x_total", "X.", ("To",)), lambda: ()).text == ""


def test_label_values_are_escaped() -> None:
    """They come from clients."""
    values = ['a"b', "back\\slash", "two\nlines", "ümläut", ""]
    page = page_of(counter("x_total", "X.", ("who",)), lambda: [((value,), 1) for value in values])
    assert {dict(labels)["who"] for labels in page.samples["x_total"]} == set(values)


def test_buckets_are_cumulative() -> None:
    counted = Histogram(exponential(0.001, 2, 3))
    for value in (0.0005, 0.001, 0.003, 0.004, 1.0):
        counted.observe(value)
    family = histogram("x_seconds", "X.", counted.bounds, ("To",))
    lines = page_of(family, lambda: [(("7",), counted)]).text.splitlines()[2:]
    assert lines == [
        'x_seconds_bucket{To="7",le="0.001"} 2',
        'x_seconds_bucket{To="7",le="0.002"} 2',
        'x_seconds_bucket{To="7",le="0.004"} 4',
        'x_seconds_bucket{To="7",le="+Inf"} 5',
        'x_seconds_sum{To="7"} 1.0085',
        'x_seconds_count{To="7"} 5',
    ]


@pytest.mark.parametrize(
    ("bound", "text"),
    [
        (0.0001, "0.0001"),
        (8.192, "8.192"),
        (1, "1"),
        (100, "100"),
        (524288, "524288"),
        (1048576, "1.048576e+06"),
        (1000000, "1e+06"),
        (16777216.5, "1.67772165e+07"),
        (0.00001, "1e-05"),
        (float("inf"), "+Inf"),
    ],
)
def test_bounds_are_formatted_as_in_go(bound: float, text: str) -> None:
    """PY-22. A dashboard may ask for le="1.048576e+06"."""
    assert go_number(bound) == text


@pytest.mark.parametrize(
    ("value", "text"), [(1e300, 1e300), (float("inf"), float("inf")), (2**63, 2.0**63), (0.1, 0.1)]
)
def test_extreme_values_round_trip(value: float, text: float) -> None:
    assert page_of(gauge("x", "X."), lambda: value).value("x") == text


def test_every_family_has_a_reader_and_every_reader_a_family() -> None:
    family = gauge("x", "X.")
    with pytest.raises(KeyError):
        Exposition([family], {})
    with pytest.raises(AssertionError, match="y"):
        Exposition([family], {"x": lambda: 1, "y": lambda: 1})


def test_prefix_cache_is_bounded() -> None:
    """Members come and go, and clients make up versions."""
    names = iter(range(3 * MAX_PREFIXES))
    family = gauge("x", "X.", ("who",))
    exposition = Exposition([family], {"x": lambda: [((str(next(names)),), 1) for _ in range(MAX_PREFIXES // 4)]})
    for _ in range(12):
        assert sum(chunk.count("\n") for chunk in exposition.chunks()) == MAX_PREFIXES // 4 + 2
        assert len(exposition._writers[0]._prefixes) <= MAX_PREFIXES + MAX_PREFIXES // 4


def test_largest_family_is_cheap_to_write() -> None:
    """A family is written in one step, which blocks the event loop: it must take only a millisecond or two."""
    labels = [(code.name, f"Method{at}", "etcdserverpb.KV", "unary") for at in range(60) for code in Code]
    family = counter("grpc_server_handled_total", "Calls.", ("grpc_code", "grpc_method", "grpc_service", "grpc_type"))
    exposition = Exposition([family], {family.name: lambda: [(each, 12345) for each in labels]})
    [text] = exposition.chunks()
    assert len(next(iter(text_string_to_metric_families(text))).samples) == len(labels)
    assert calls_during(lambda: list(exposition.chunks())) < 7 * len(labels)

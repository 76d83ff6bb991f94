"""Objects like pods: the same everywhere, about as compressible, and changed a little by an update."""

import hashlib
import zlib

import pytest

from bench import pods


@pytest.mark.parametrize(
    ("number", "size", "version", "digest"),
    [(7, 10_000, 1, "05d01d52bdaf73d2"), (0, 256, 0, "bdac1fd779aece12")],
)
def test_the_bytes_never_change(number: int, size: int, version: int, digest: str) -> None:
    """Results of different days are compared."""
    assert hashlib.sha256(pods.pod(number, size, version)).hexdigest().startswith(digest)


@pytest.mark.parametrize("size", [256, 1_000, 4_000, 10_000, 40_000])
def test_they_have_their_size_and_can_be_compressed(size: int) -> None:
    made = pods.pod(3, size)
    assert size - 2 <= len(made) <= size
    assert 0.2 < len(zlib.compress(made)) / size < 0.9


def test_an_update_changes_about_a_tenth() -> None:
    old, new = pods.pod(3, 10_000), pods.pod(3, 10_000, version=1)
    assert len(old) == len(new)
    assert 0.05 < sum(a != b for a, b in zip(old, new, strict=True)) / len(old) < 0.25


def test_keys_are_distinct_and_spread_over_namespaces() -> None:
    keys = [pods.key(number) for number in range(1000)]
    assert len(set(keys)) == 1000
    assert {len(key) for key in keys} == {len(keys[0])}
    assert keys[0].rpartition(b"/")[0] != keys[1].rpartition(b"/")[0]


def test_a_stock_is_made_of_different_objects() -> None:
    stock = pods.stock(10_000)
    assert len(set(stock)) == len(stock) > 1000
    assert stock[5] == pods.pod(5, 10_000)

"""The sums of a prefix tree are exact, whatever it rolls up."""

from operator import itemgetter

from hypothesis import given
from hypothesis import strategies as st

from raftkv.cli.output.prefixes import outline
from raftkv.prefix_tree import PrefixTree, by_share, prefix_of
from raftkv.steps import run_to_end

KEYS = st.lists(st.sampled_from([b"/", b"a", b"b/", b"."]), min_size=1, max_size=7).map(b"".join)


def tree_of(sizes: dict[bytes, int], limit: int, depth: int = 9) -> PrefixTree:
    tree = PrefixTree(b"", 2, limit, itemgetter(0))
    for key in sorted(sizes):
        counters = tree.counters(prefix_of(key, 0, depth))
        counters[0] += sizes[key]
        counters[1] += 1
    return tree


@given(st.dictionaries(KEYS, st.integers(1, 1000), max_size=25), st.integers(1, 12), st.integers(1, 4))
def test_sums_match_brute_force(sizes: dict[bytes, int], limit: int, depth: int) -> None:
    every = {prefix_of(key, 0, level) for key in sizes for level in range(depth + 1)} | {b""}
    truth = {name: [size for key, size in sizes.items() if key.startswith(name)] for name in every}
    tree = tree_of(sizes, limit, depth)
    totals = dict(tree.totals())
    assert totals == {name: [sum(truth[name]), len(truth[name])] for name in totals}
    assert len(totals) <= limit + 1
    assert tree.rolled_up == len(every) - len(totals)
    assert not tree.rolled_up or len(every) > limit + 1
    assert all(sum(truth[left_out]) <= kept[0] for left_out in every - set(totals) for kept in totals.values())
    wanted: dict[bytes, list[int]] = {}
    for key, size in sizes.items():
        wanted.setdefault(max(filter(key.startswith, totals), key=len), []).append(size)
    assert dict(run_to_end(tree.rows())) == {name: [sum(each), len(each)] for name, each in wanted.items()}


def test_outline_shows_a_large_child_below_its_parent() -> None:
    sizes = {b"users/%d/profile" % number: 10 for number in range(1000)}
    sizes |= {b"users/7/photo": 5000, b"config/app/x": 900, b"k": 1, b"tiny/x": 2}
    assert outline(tree_of(sizes, 10).totals(), lambda each: -each[1][0]) == [
        ("users/", [15_000, 1001]),
        ("  users/7/", [5010, 2]),
        ("config/app/", [900, 1]),
        ("(other keys)", [3, 2]),
    ]


def test_few_large_requests_outrank_many_small_ones() -> None:
    rows = [(b"%d/" % number, [50, 50]) for number in range(20)] + [(b"list/", [1, 10_000])]
    tree = PrefixTree(b"", 2, 1, by_share(rows, slice(1), slice(1, 2)))
    run_to_end(tree.add(rows))
    assert run_to_end(tree.rows()) == [(b"", [1000, 1000]), (b"list/", [1, 10_000])]


@given(st.binary(max_size=12), st.integers(0, 12), st.integers(1, 5))
def test_prefix_of_returns_a_prefix_of_the_key(key: bytes, begin: int, depth: int) -> None:
    begin = min(begin, len(key))
    prefix = prefix_of(key, begin, depth)
    assert key.startswith(prefix)
    assert prefix == key[:begin] or prefix.endswith(b"/")

"""Values are printed as Go prints them."""

import io
from itertools import combinations

import pytest
from rich.console import Console

from raftkv.cli.output import gojson, pretty
from raftkv.cli.output.gotable import table_lines
from raftkv.cli.output.gotext import duration, hex_bytes, quoted
from raftkv.display.escape import visible
from raftkv.display.units import size
from raftkv.pb import kv_pb2, rpc_pb2


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"plain", '"plain"'),
        (b'a"b\\c\n\t\x00\x7f', r'"a\"b\\c\n\t\x00\x7f"'),
        (b"\xff\xe2\x82", r'"\xff\xe2\x82"'),
        ("ünï ✓".encode(), '"ünï ✓"'),
        ("\x85\u200b\U000e0001".encode(), r'"\u0085\u200b\U000e0001"'),
    ],
)
def test_quoted(data: bytes, text: str) -> None:
    assert quoted(data) == text


@pytest.mark.parametrize(("data", "text"), [(b"", ""), (b" ", r"\x20"), (b"a\0\xff", r"\x61\x00\xff")])
def test_hex_bytes(data: bytes, text: str) -> None:
    assert hex_bytes(data) == text


def test_a_listed_key_has_the_fields_that_are_set_in_their_order() -> None:
    values = {
        field.name: b"\xff" if field.type == field.TYPE_BYTES else -7 for field in kv_pb2.KeyValue.DESCRIPTOR.fields
    }
    for count in range(len(values) + 1):
        for fields in combinations(values.items(), count):
            kv = kv_pb2.KeyValue(**dict(fields))
            listed = gojson.of_message(rpc_pb2.RangeResponse(kvs=[kv]))
            assert gojson.as_line(listed) == gojson.as_line({"kvs": [gojson.fields_of(kv)]})


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(0, "0s"), (5e-9, "5ns"), (1.5e-6, "1.5µs"), (0.0123, "12.3ms"), (2, "2s"), (62.25, "1m2.25s"), (3600, "1h0m0s")],
)
def test_durations(seconds: float, text: str) -> None:
    assert duration(seconds) == text


@pytest.mark.parametrize(
    ("size_bytes", "text"),
    [
        (0, "0 B"),
        (9, "9 B"),
        (999, "999 B"),
        (1000, "1.0 kB"),
        (20480, "20 kB"),
        (9949, "9.9 kB"),
        (2147483648, "2.1 GB"),
    ],
)
def test_sizes(size_bytes: int, text: str) -> None:
    assert size(size_bytes) == text


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"two\nlines\tand a tab", "two\nlines\tand a tab"),
        (b"\x1b[31mred\x07", r"\x1b[31mred\x07"),
        (b"\xff", r"\xff"),
        ("\x9b31m \u202eabc \u2028".encode(), r"\x9b31m \u202eabc \u2028"),
    ],
)
def test_stored_text_cannot_control_a_terminal(data: bytes, text: str) -> None:
    assert visible(data) == text


def test_a_table() -> None:
    """East Asian characters are two cells wide. Without rows there is no rule below the headings."""
    assert list(table_lines(("ID", "Is Learner"), (("名前é", "true"), ("a", "false")))) == [
        "┌───────┬────────────┐",
        "│  ID   │ IS LEARNER │",
        "├───────┼────────────┤",
        "│ 名前é │       true │",
        "│     a │      false │",
        "└───────┴────────────┘",
    ]
    assert list(table_lines(("endpoint", "hash"), ())) == [
        "┌──────────┬──────┐",
        "│ ENDPOINT │ HASH │",
        "└──────────┴──────┘",
    ]


def test_a_table_for_a_terminal_wraps_its_cells_and_stays_aligned_to_its_end() -> None:
    columns = (pretty.Column("KEY"), pretty.Column("N", is_number=True), pretty.Column("VALUE", is_multiline=True))
    screen = io.StringIO()
    pretty.table(
        columns, [(b"a", "1", "b")] * 1000 + [("名前", "10", "one two\nthree")], Console(file=screen, width=17)
    )
    assert screen.getvalue().splitlines() == [
        "KEY     N   VALUE",
        "─────────────────",
        *["a       1   b    "] * 1000,
        "名前   10   one  ",
        "            two  ",
        "            three",
    ]

"""The lines of a transaction are read as etcdctl reads them."""

import pytest

from raftkv.cli.commands.txn_text import comparison, operation
from raftkv.cli.framework.failures import EXIT_BAD_INPUT, CommandError


def test_backquotes_in_a_comparison() -> None:
    """So JSON needs no backslashes."""
    read = comparison(r'value(`a\b`) = `{"a": 1}`')
    assert (read.key, read.value) == (rb"a\b", b'{"a": 1}')
    assert read == comparison(r'value("a\\b") = "{\"a\": 1}"')


@pytest.mark.parametrize("line", ["'", '"'])
def test_a_line_without_a_word(line: str) -> None:
    with pytest.raises(CommandError, match="is not a transaction operation") as rejected:
        operation(line)
    assert rejected.value.exit_code == EXIT_BAD_INPUT


@pytest.mark.parametrize("line", ["get", "get a b c", "put a", "del", "put a b --lease=xyz", "get a --order=X"])
def test_an_operation_with_wrong_arguments(line: str) -> None:
    with pytest.raises(CommandError, match=f", in: {line}") as rejected:
        operation(line)
    assert rejected.value.exit_code == EXIT_BAD_INPUT


@pytest.mark.parametrize("number", ["1_0", " 1", "x", "", "9223372036854775808"])
def test_comparison_with_an_invalid_number(number: str) -> None:
    with pytest.raises(CommandError, match="mod is compared with a number"):
        comparison(f'mod("a") = "{number}"')


def test_words_end_where_they_do_in_etcdctl() -> None:
    """Text pasted from a web page may contain other kinds of whitespace."""
    value = "a\xa0b\u3000c\x85d\x0be\x1ff"
    assert operation(f"put k\t{value}").request_put.value == value.encode()


def test_a_comparison_with_a_wrong_lease() -> None:
    with pytest.raises(CommandError, match="'xyz' is not a lease id, in: ") as rejected:
        comparison('lease("a") = "xyz"')
    assert rejected.value.exit_code == EXIT_BAD_INPUT


@pytest.mark.parametrize("escape", [r"\x3", r"\x", r"\u12", r"\ud800", r"\UFFFFFFFF", r"\U00110000", r"\777", r"\q"])
def test_invalid_escape_sequence(escape: str) -> None:
    for read, line in ((comparison, f'value("a") = "{escape}"'), (operation, f'put "{escape}" b')):
        with pytest.raises(CommandError, match="is not a valid escape sequence") as rejected:
            read(line)
        assert rejected.value.exit_code == EXIT_BAD_INPUT

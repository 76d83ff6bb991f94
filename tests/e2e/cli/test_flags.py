"""Command lines are parsed as etcdctl parses them."""

import os
from pathlib import Path

import pytest

from raftkv.cli.framework.connection import GLOBAL, follow_password_file, login_of, with_environment
from raftkv.cli.framework.failures import CommandError
from raftkv.cli.framework.flags import DURATION, LIST, NUMBER, SWITCH, TEXT, Flag, ParsedArgs, by_name, read

TABLE = by_name(
    (
        Flag("prefix", "", SWITCH),
        Flag("interactive", "", SWITCH, "i"),
        Flag("listen", "", SWITCH, "l"),
        Flag("rev", "", NUMBER),
        Flag("write-out", "", TEXT, "w", "simple"),
        Flag("wait", "", DURATION, default=5.0),
        Flag("endpoints", "", LIST),
    )
)


def parsed(*words: str) -> ParsedArgs:
    return read(words, TABLE, "cmd")


def test_flags_may_appear_anywhere() -> None:
    args = parsed("a", "--prefix", "b", "--rev", "7", "-w", "json", "c")
    assert args.positional == ("a", "b", "c")
    assert (args["prefix"], args["rev"], args["write-out"], args["wait"]) == (True, 7, "json", 5.0)


@pytest.mark.parametrize(
    "words", [("-w", "json"), ("-wjson",), ("-w=json",), ("--write-out", "json"), ("--write-out=json",)]
)
def test_spellings_of_a_value(words: tuple[str, ...]) -> None:
    assert parsed(*words)["write-out"] == "json"


def test_several_switches_in_one_word() -> None:
    args = parsed("-il")
    assert args["interactive"]
    assert args["listen"]
    assert parsed("-liwjson")["write-out"] == "json"


def test_the_value_of_a_switch_needs_an_equals_sign() -> None:
    assert not parsed("--prefix=false")["prefix"]
    assert parsed("--prefix", "false").positional == ("false",)


def test_after_two_dashes_nothing_is_a_flag() -> None:
    args = parsed("a", "--", "--prefix", "-x")
    assert (args.positional, args.dashes_at) == (("a", "--prefix", "-x"), 1)
    assert not args["prefix"]


def test_repeated_list_flag_accumulates() -> None:
    assert parsed("--endpoints=a:1, b:2", "--endpoints", "c:3")["endpoints"] == ("a:1", "b:2", "c:3")


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("5s", 5),
        ("300ms", 0.3),
        ("1m30s", 90),
        ("1.5h", 5400),
        ("0", 0),
        ("2us", 2e-6),
        (".5s", 0.5),
        ("7d", 604800),
        ("1w", 604800),
        ("1d12h", 129600),
        ("5 min", 300),
        ("9999999h", 2**63 / 1e9),
    ],
)
def test_durations(text: str, seconds: float) -> None:
    assert parsed(f"--wait={text}")["wait"] == pytest.approx(seconds)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("--prefx",), "unknown flag --prefx for `raftkv cmd`. Did you mean --prefix?"),
        (("-x",), "unknown flag -x for `raftkv cmd`. See `raftkv cmd --help`"),
        (("--rev",), "--rev needs a value: --rev=N. See `raftkv cmd --help`"),
        (("--rev=x",), "--rev: 'x' is not an integer"),
        (("--rev=1_000",), "--rev: '1_000' is not an integer"),
        (("--rev=9223372036854775808",), "--rev: '9223372036854775808' is too large"),
        (("--prefix=maybe",), "--prefix: 'maybe' is neither true nor false"),
        (("--wait=5",), "--wait: '5' is not a duration: the unit is missing; write 5s for seconds"),
        (
            ("--wait=5x",),
            "--wait: '5x' is not a duration; write numbers with units d, h, m, s, ms, us, ns, like 100ms, 1m30s or 7d",
        ),
        (("--wait=-5s",), "--wait: '-5s' is negative"),
    ],
)
def test_invalid_flag_is_rejected(words: tuple[str, ...], message: str) -> None:
    with pytest.raises(CommandError) as rejected:
        parsed(*words)
    assert str(rejected.value) == message
    assert rejected.value.exit_code == 1


@pytest.mark.parametrize(
    ("words", "environ", "login"),
    [
        (["--user=ann:own"], {"ETCDCTL_PASSWORD": "p"}, ("ann", "own")),
        (["--user=ann:own"], {"ETCDCTL_USER": "root:p"}, ("ann", "own")),
        (["--user=ann"], {"ETCDCTL_PASSWORD": "p"}, ("ann", "p")),
        ([], {"ETCDCTL_USER": "ann", "ETCDCTL_PASSWORD": "p"}, ("ann", "p")),
    ],
)
def test_a_password_in_a_flag_wins_over_the_variables(
    words: list[str], environ: dict[str, str], login: tuple[str, str]
) -> None:
    assert login_of(with_environment(read(words, GLOBAL, "get"), environ)) == login


def test_a_negated_switch_does_not_suggest_its_opposite() -> None:
    with pytest.raises(CommandError, match="Did you mean --prefix=false"):
        parsed("--no-prefix")


def test_password_file_with_bom_and_crlf(tmp_path: Path) -> None:
    file = tmp_path / "password"
    file.write_bytes("\ufeffpässword\r\n".encode())
    assert follow_password_file(str(file))() == "pässword"


def test_a_password_file_is_followed_while_it_has_a_password(tmp_path: Path) -> None:
    file = tmp_path / "password"
    file.write_text("first\n")
    current = follow_password_file(str(file))
    for content, expected in ((b"second\n", "second"), (b"", "second"), (b"\xff", "second"), (b"third", "third")):
        file.write_bytes(content)
        assert current() == expected
    file.unlink()
    assert current() == "third"
    os.mkfifo(file)  # opening it would block
    assert current() == "third"

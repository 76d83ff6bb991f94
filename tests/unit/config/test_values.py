"""Single values: durations, numbers, bools, URLs, and settings with their own syntax."""

import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.config.durations import format_duration, parse_duration
from raftkv.config.kinds import parse_bool, parse_int, parse_list
from raftkv.config.loader import load
from raftkv.config.model import AuthToken, AutoCompaction, LogRotation
from raftkv.config.urls import Url, parse_urls
from raftkv.errors import ConfigError
from tests.support.patience import PATIENCE_S


@pytest.mark.parametrize(
    ("text", "ns"),
    [
        ("0", 0),
        ("-0", 0),
        ("5s", 5_000_000_000),
        ("1m30s", 90_000_000_000),
        ("100ms", 100_000_000),
        ("1.5h", 5_400_000_000_000),
        (".5s", 500_000_000),
        ("1.s", 1_000_000_000),
        ("+2h45m", 9_900_000_000_000),
        ("-1s", -1_000_000_000),
        ("1us", 1000),
        ("1\u00b5s", 1000),
        ("1\u03bcs", 1000),
        ("3ns", 3),
        ("0.1ns", 0),
        ("7d", 604_800_000_000_000),
        ("5min 20sec", 320_000_000_000),
        ("1 s", 1_000_000_000),
    ],
)
def test_durations(text: str, ns: int) -> None:
    assert parse_duration(text) == ns


@pytest.mark.parametrize("text", ["", "1", "s", ".s", "1x", "--1s", "1M", "1e3s", "+", "\u0661s\n"])
def test_invalid_durations(text: str) -> None:
    with pytest.raises(ValueError, match="is not a duration"):
        parse_duration(text)


def test_duration_too_long() -> None:
    with pytest.raises(ValueError, match="290 years"):
        parse_duration("9999999h")


@given(st.integers(-(2**63) + 1, 2**63 - 1))
def test_durations_round_trip(ns: int) -> None:
    assert parse_duration(format_duration(ns)) == ns


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("7", 7),
        ("-7", -7),
        ("+7", 7),
        ("0x10", 16),
        ("0b11", 3),
        ("0o17", 15),
        ("017", 15),
        ("1_000", 1000),
        ("0", 0),
        ("8.589934592e+09", 8589934592),
        ("1E3", 1000),
        ("5.0", 5),
        ("-1.0", -1),
    ],
)
def test_numbers(text: str, value: int) -> None:
    assert parse_int(text) == value


@pytest.mark.parametrize(
    "text", ["", "x", "1.5", "1e-3", "1e999", "1e9999999", "089", "1__0", "10.000", "10,000", "10 000"]
)
def test_invalid_numbers(text: str) -> None:
    with pytest.raises(ValueError, match="is not a whole number"):
        parse_int(text)


def test_bools() -> None:
    assert all(parse_bool(text) for text in ("1", "t", "T", "TRUE", "true", "True", "yes", "On"))
    assert not any(parse_bool(text) for text in ("0", "f", "F", "FALSE", "false", "False", "no", "OFF"))
    for text in ("", "maybe", "2"):
        with pytest.raises(ValueError, match="neither true nor false"):
            parse_bool(text)


def test_lists() -> None:
    assert parse_list(" b, a,,b ") == ("b", "a")
    assert parse_list("") == ()


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("http://127.0.0.1:2379", Url("http", "127.0.0.1", 2379)),
        ("HTTPS://Example.org:1", Url("https", "Example.org", 1)),
        ("http://[::1]:2379", Url("http", "::1", 2379)),
        ("http://:2379", Url("http", "", 2379)),
        ("http://localhost:0", Url("http", "localhost", 0)),
        ("unix:///run/x.sock", Url("unix", "", 0, "/run/x.sock")),
        ("unix:/run/x.sock", Url("unix", "", 0, "/run/x.sock")),
        ("http://127.0.0.1:2379/", Url("http", "127.0.0.1", 2379)),
        ("unixs://localhost:2379", Url("unixs", "", 0, "localhost:2379")),
    ],
)
def test_urls(text: str, url: Url) -> None:
    """F-61, H-06."""
    assert Url.parse(text) == url
    assert Url.parse(str(url)) == url


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("localhost:2379", "must start with .*; write http://localhost:2379"),
        ("ftp://localhost:1", "must start with"),
        ("", "must start with"),
        ("http://localhost", "the port is missing"),
        ("http://localhost:", "the port is missing"),
        ("http://::1:2379", r"without brackets; write \[::1\]:2379"),
        ("http://2001:db8::1", r"without brackets and a port; write \[2001:db8::1\]:port"),
        ("http://localhost:65536", "is not a number from 0 to 65535"),
        ("http://localhost:-1", "is not a number from 0 to 65535"),
        ("http://localhost:\u0661", "is not a number from 0 to 65535"),
        ("http://localhost:1/a", "must not contain a path"),
        ("http://localhost:1?a", "must not contain a query"),
        ("http://localhost:1#a", "must not contain a fragment"),
        ("http://me@localhost:1", "must not contain a user name"),
        ("http://[nonsense]:1", "not an IPv6 address"),
        ("http://*:1", "write 0.0.0.0 for every interface"),
        ("http://two words:1", "not a host name"),
        ("unix://", "has no socket path"),
    ],
)
def test_invalid_urls(text: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        Url.parse(text)


def test_url_lists_are_sorted_and_deduplicated() -> None:
    assert parse_urls("http://b:2, http://a:1,http://b:2") == (Url("http", "a", 1), Url("http", "b", 2))
    assert parse_urls("") == ()
    for text in (
        "http://a:1,http://b:2,",
        "http://a:1; http://b:2",
        "http://a:1\n http://b:2/\n",
        '"http://a:1","http://b:2"',
    ):
        assert parse_urls(text) == (Url("http", "a", 1), Url("http", "b", 2)), text
    assert parse_urls("unix:///run/my socket") == (Url("unix", "", 0, "/run/my socket"),)


@pytest.mark.parametrize(
    ("mode", "retention", "result"),
    [
        ("periodic", "0", None),
        ("periodic", "0s", None),
        ("periodic", "1", AutoCompaction(period_s=3600.0)),
        ("periodic", "5m", AutoCompaction(period_s=300.0)),
        ("periodic", "", None),
        ("revision", "0", None),
        ("revision", "5m", None),
        ("revision", "1000", AutoCompaction(revisions=1000)),
    ],
)
def test_auto_compaction(mode: str, retention: str, result: AutoCompaction | None) -> None:
    """F-67."""
    argv = [f"--auto-compaction-mode={mode}", f"--auto-compaction-retention={retention}"]
    assert load(argv, {}).auto_compaction == result


@pytest.mark.parametrize(
    ("mode", "retention"),
    [
        ("periodic", "-1"),
        ("periodic", "-1h"),
        ("periodic", "x"),
        ("revision", "x"),
        ("revision", "-1"),
        ("odd", "1"),
    ],
)
def test_invalid_auto_compaction(mode: str, retention: str) -> None:
    """F-67."""
    with pytest.raises(ConfigError, match="--auto-compaction-"):
        load([f"--auto-compaction-mode={mode}", f"--auto-compaction-retention={retention}"], {})


def test_feature_gates_have_etcds_defaults_except_lease_checkpoints() -> None:
    """F-50."""
    assert load([], {}).feature_gates == {
        "StopGRPCServiceOnDefrag": False,
        "InitialCorruptCheck": False,
        "CompactHashCheck": False,
        "LeaseCheckpoint": True,
        "LeaseCheckpointPersist": False,
        "SetMemberLocalAddr": False,
        "TxnModeWriteWithSharedBuffer": True,
        "FastLeaseKeepAlive": True,
        "PriorityRequest": False,
    }


@pytest.mark.parametrize(
    ("flag", "is_on"),
    [
        ("--feature-gates=CompactHashCheck=true", True),
        ("--feature-gates=LeaseCheckpointPersist=true", True),
        ("--experimental-enable-lease-checkpoint", True),
        ("--experimental-enable-lease-checkpoint=false", False),
        ("--feature-gates=LeaseCheckpoint=false", False),
        ("--feature-gates=AllAlpha=false", False),
    ],
)
def test_lease_checkpoints_stay_on_unless_they_are_turned_off(flag: str, is_on: bool) -> None:
    config = load([flag], {})
    assert config.feature_gates["LeaseCheckpoint"] == is_on
    assert ("LeaseCheckpoint=false" in config.shared.get("feature-gates", "")) != is_on


@pytest.mark.parametrize(
    ("flag", "verifies", "reported"),
    [
        ("--name=a", True, None),
        ("--feature-gates=InitialCorruptCheck=true", True, "InitialCorruptCheck=true"),
        ("--feature-gates=AllAlpha=false,LeaseCheckpoint=true", True, None),
        ("--feature-gates=InitialCorruptCheck=false", False, "InitialCorruptCheck=false"),
        ("--experimental-initial-corrupt-check=false", False, "InitialCorruptCheck=false"),
    ],
)
def test_only_the_gate_itself_turns_off_the_verification_at_a_start(flag, verifies, reported) -> None:
    config = load([flag], {})
    assert (config.verifies_at_start, config.shared.get("feature-gates")) == (verifies, reported)


def test_all_gates_of_a_stage() -> None:
    """F-50: a gate that is listed explicitly keeps its own value."""
    gates = load(["--feature-gates=AllAlpha=true,CompactHashCheck=false,AllBeta=false"], {}).feature_gates
    assert gates["InitialCorruptCheck"]
    assert not gates["CompactHashCheck"]
    assert not gates["TxnModeWriteWithSharedBuffer"]


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("LeaseCheckpont=true", "unknown feature 'LeaseCheckpont'. Did you mean LeaseCheckpoint?"),
        ("Zzz=true", "unknown feature 'Zzz'. The known gates are CompactHashCheck, "),
        ("LeaseCheckpoint", "is not of the form Name=true"),
        ("LeaseCheckpointPersist=true,LeaseCheckpoint=false", "is on without LeaseCheckpoint"),
    ],
)
def test_invalid_feature_gates(text: str, why: str) -> None:
    """F-50."""
    with pytest.raises(ConfigError) as caught:
        load([f"--feature-gates={text}"], {})
    assert why in str(caught.value)


def test_auth_tokens() -> None:
    assert load([], {}).auth_token == AuthToken("simple", {})
    config = load(["--auth-token=jwt,sign-method=RS256,pub-key=p,priv-key=q,ttl=10m"], {})
    assert config.auth_token == AuthToken(
        "jwt", {"sign-method": "RS256", "pub-key": "p", "priv-key": "q", "ttl": "10m"}
    )


@pytest.mark.parametrize("keys", ["pub-key=p", "priv-key=q", "pub-key=p,priv-key=q"])
def test_jwt_needs_only_one_of_the_keys(keys: str) -> None:
    """AU-45: a member with only the public key can verify tokens."""
    load([f"--auth-token=jwt,sign-method=EdDSA,{keys}"], {})


def test_hmac_takes_only_a_private_key() -> None:
    """AU-45: HS* takes only the priv-key, which is the secret."""
    config = load(["--auth-token=jwt,sign-method=HS256,priv-key=s"], {})
    assert config.auth_token == AuthToken("jwt", {"sign-method": "HS256", "priv-key": "s"})


@pytest.mark.parametrize(
    "text",
    [
        "other",
        "jwt",
        "jwt,sign-method=none,pub-key=p",
        "jwt,sign-method=RS256",
        "jwt,sign-method=RS256,pub-key=",
        "jwt,pub-key=p",
        "jwt,sign-method=HS256,pub-key=p",
        "jwt,sign-method=HS256,pub-key=p,priv-key=q",
        "jwt,sign-method=RS256,pub-key=p,ttl=0s",
        "jwt,sign-method=RS256,pub-key=p,ttl=x",
        "jwt,sign-method=RS256,pub-key=p,pub-key=q",
        "jwt,sign-method=RS256,pub-key=p,odd=1",
    ],
)
def test_invalid_auth_tokens(text: str) -> None:
    with pytest.raises(ConfigError, match="--auth-token"):
        load([f"--auth-token={text}"], {})


def test_log_rotation() -> None:
    argv = ["--enable-log-rotation", "--log-outputs=/tmp/x.log"]
    assert load(argv, {}).log.rotation == LogRotation(100 * 2**20, 0, 0, False, False)
    text = '{"maxsize": 1, "maxage": 2, "maxbackups": 3, "localtime": true, "compress": true}'
    config = load([*argv, f"--log-rotation-config-json={text}"], {})
    assert config.log.rotation == LogRotation(2**20, 2, 3, True, True)


@pytest.mark.parametrize("text", ["", "[]", '{"size": 1}', '{"maxsize": true}', '{"maxage": -1}', '{"compress": 1}'])
def test_invalid_log_rotation(text: str) -> None:
    with pytest.raises(ConfigError, match="--log-rotation-config-json"):
        load([f"--log-rotation-config-json={text}"], {})


def test_importing_the_cli_loads_no_server_libraries() -> None:
    """`raftkv serve --help` must not load a server, an event loop or a gRPC library."""
    code = "import sys, raftkv.cli.main; print(sorted({'asyncio', 'uvloop', 'grpc', 'lmdb'} & set(sys.modules)))"

    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=PATIENCE_S)
    assert done.stdout == "[]\n"

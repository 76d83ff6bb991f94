"""Settings with their own syntax: member lists, feature gates, compaction, tokens, rotation, origins.

Each function takes the text of the setting and returns the typed value, or raises ConfigError.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from raftkv.config.durations import parse_duration
from raftkv.config.inputs import Given
from raftkv.config.kinds import parse_bool, parse_list
from raftkv.config.model import AuthToken, AutoCompaction, LogRotation
from raftkv.config.nearest import nearest
from raftkv.config.numbers import parse_int
from raftkv.config.settings import MAX_RATE_LIMIT, MIB, SECOND_NS
from raftkv.config.tables import FEATURE_GATES
from raftkv.config.tidy import tidy
from raftkv.config.urls import Url, with_scheme
from raftkv.errors import ConfigError

_HOUR_S: Final = 3600

_JWT_OPTIONS: Final = ("sign-method", "pub-key", "priv-key", "ttl")
_JWT_METHODS: Final = (
    *("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    *("ES256", "ES384", "ES512", "HS256", "HS384", "HS512", "EdDSA"),
)


_AFTER_URL: Final = re.compile(r"(://[^\s,;]+)[\s;]+(?=$|[^,;]*?=[A-Za-z]+://)")
"""Matches the end of a member's entry that lacks a comma. Names and socket paths may contain spaces."""


def parse_initial_cluster(text: str) -> dict[str, tuple[Url, ...]]:
    """`name=url,name=url` -> member -> its URLs, sorted. A name may occur several times."""
    members: dict[str, list[Url]] = {}
    for part in parse_list(_AFTER_URL.sub(r"\1,", text)):
        name, equals, url_text = (tidy(each) for each in part.partition("="))
        if not equals or not name or not url_text:
            raise ConfigError(
                f"--initial-cluster: {part!r} is not of the form name=url",
                "For example: n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380.",
            )
        try:
            members.setdefault(name, []).append(Url.parse(url_text))
        except ValueError as why:
            raise ConfigError(f"--initial-cluster, member {name!r}: {why}") from None
    return {name: tuple(sorted(urls, key=str)) for name, urls in members.items()}


def parse_endpoints(flag: str, texts: Iterable[str], scheme: str) -> tuple[Url, ...]:
    """URLs of a server to connect to. `scheme` is the default for plain `host:port` entries."""
    try:
        return tuple(Url.parse(with_scheme(text, scheme)) for text in texts)
    except ValueError as why:
        raise ConfigError(f"{flag}: {why}", "For example: http://10.0.0.1:2379.") from None


_ALL: Final = {"AllAlpha": "alpha", "AllBeta": "beta"}


def parse_feature_gates(text: str, old_flags: Mapping[str, Given]) -> dict[str, bool]:
    """The gates and stages that are named -> on or off. `old_flags`: gates that were set by an etcd 3.5 flag."""
    chosen = _named_gates(text)
    for name, given in old_flags.items():
        if name in chosen:
            raise ConfigError(
                f"{given.origin} and --feature-gates={name} set the same thing", f"Remove {given.origin}."
            )
        chosen[name] = given.value
    return chosen


def format_feature_gates(gates: Mapping[str, bool], *, verifies: bool) -> str:
    """The value of --feature-gates that has this effect. `verifies`: see `Config.verifies_at_start`."""
    changed = {name: is_on for name, is_on in gates.items() if is_on != FEATURE_GATES[name].default}
    if not verifies:
        changed["InitialCorruptCheck"] = False
    return ",".join(f"{name}={str(is_on).lower()}" for name, is_on in changed.items())


def _named_gates(text: str) -> dict[str, bool]:
    chosen: dict[str, bool] = {}
    for part in parse_list(text):
        name, _, value = (tidy(each) for each in part.partition("="))
        if name not in FEATURE_GATES and name not in _ALL:
            raise _unknown_gate(name)
        try:
            chosen[name] = parse_bool(value)
        except ValueError:
            raise ConfigError(f"--feature-gates: {part!r} is not of the form Name=true or Name=false") from None
    return chosen


def with_stages(chosen: Mapping[str, bool]) -> dict[str, bool]:
    """Replaces AllAlpha and AllBeta by those of their gates that are not named."""
    stages = {_ALL[name]: value for name, value in chosen.items() if name in _ALL}
    by_stage = {gate.name: stages[gate.stage] for gate in FEATURE_GATES.values() if gate.stage in stages}
    return by_stage | {name: value for name, value in chosen.items() if name not in _ALL}


def _unknown_gate(name: str) -> ConfigError:
    known = {gate.lower(): gate for gate in FEATURE_GATES}
    match = nearest(name, known)
    hint = f"Did you mean {known[match]}?" if match else f"The known gates are {', '.join(sorted(FEATURE_GATES))}."
    return ConfigError(f"--feature-gates: unknown feature {name!r}", hint)


def parse_auto_compaction(mode: str, text: str) -> AutoCompaction | None:
    """None if automatic compaction is off. In periodic mode a plain number means hours."""
    flag = "--auto-compaction-retention"
    try:
        number: int | None = parse_int(text or "0")
    except ValueError:
        number = None
    if mode == "revision" and number is not None:
        if number < 0:
            raise ConfigError(f"{flag}={text} is not a number of revisions", "For example: 1000, or 0 to disable.")
        return AutoCompaction(revisions=number) if number else None
    try:
        period_s = number * _HOUR_S if number is not None else parse_duration(text) / SECOND_NS
    except ValueError as why:
        raise ConfigError(f"{flag}: {why}", "A plain number means hours; 0 disables compaction.") from None
    if period_s < 0:
        raise ConfigError(f"{flag}={text} is negative", "For example: 5m, 1h, or 0 to disable.")
    # In revision mode etcd retains one revision for each nanosecond of a duration, so it never compacts.
    return AutoCompaction(period_s=float(period_s)) if period_s and mode == "periodic" else None


def parse_auth_token(text: str) -> AuthToken:
    kind, *parts = parse_list(text) or ("simple",)
    if kind == "simple":  # etcd ignores its options
        return AuthToken("simple", {})
    if kind != "jwt":
        raise ConfigError(
            f"--auth-token={text}: the token type must be simple or jwt",
            "Use simple, or jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE.",
        )
    options: dict[str, str] = {}
    for part in parts:
        name, equals, value = part.partition("=")
        if name not in _JWT_OPTIONS or not equals or name in options:
            raise ConfigError(
                f"--auth-token: {part!r} is not a jwt option, or is given twice",
                f"The options are {', '.join(_JWT_OPTIONS)}.",
            )
        options[name] = value
    _check_jwt(options)
    return AuthToken("jwt", options)


def _check_jwt(options: Mapping[str, str]) -> None:
    """Raises ConfigError if options are missing, or do not match the sign-method."""
    method = options.get("sign-method", "")
    if method not in _JWT_METHODS:
        raise ConfigError(
            f"--auth-token: jwt needs a sign-method, and {method!r} is not one",
            f"Choose from {', '.join(_JWT_METHODS)}.",
        )
    if method.startswith("HS"):
        if not options.get("priv-key") or "pub-key" in options:
            raise ConfigError(
                f"--auth-token: {method} signs and verifies with one secret, so it needs a priv-key and no pub-key",
                "Set priv-key=FILE. The contents of the file are the secret.",
            )
    elif not options.get("pub-key") and not options.get("priv-key"):
        raise ConfigError(
            "--auth-token: jwt needs a key file",
            "Set priv-key=FILE to sign and verify tokens, or pub-key=FILE to verify tokens of other members.",
        )
    try:
        ttl_ns = parse_duration(options.get("ttl", "5m"))
    except ValueError as why:
        raise ConfigError(f"--auth-token, option ttl: {why}") from None
    if ttl_ns <= 0:
        raise ConfigError("--auth-token, option ttl: must be greater than 0", "For example: ttl=5m.")


_ROTATION_TYPES: Final[Mapping[str, type[int]]] = {
    "maxsize": int,
    "maxage": int,
    "maxbackups": int,
    "localtime": bool,
    "compress": bool,
}


def parse_log_rotation(text: str, flag: str = "--log-rotation-config-json") -> LogRotation:
    """`{"maxsize": MiB, "maxage": days, "maxbackups": files, "localtime": bool, "compress": bool}`.

    Every key is optional.
    """
    if text.startswith('"{') and text.endswith('}"'):  # the whole value may be quoted, with inner quotes escaped
        text = text[1:-1].replace('\\"', '"')
    try:
        given: Any = json.loads(text)
    except (ValueError, RecursionError) as why:
        raise ConfigError(f"{flag} is not JSON: {why}", 'For example: {"maxsize": 100}.') from None
    if not isinstance(given, dict):
        raise ConfigError(f"{flag} is not a JSON object", 'For example: {"maxsize": 100}.')
    # As Go's JSON decoder reads it. etcd accepts a filename, but writes to the file in --log-outputs.
    given = {name.lower(): value for name, value in given.items() if value is not None and name.lower() != "filename"}
    for name, value in given.items():
        if name not in _ROTATION_TYPES:
            raise ConfigError(f"{flag}: unknown key {name!r}", f"The keys are {', '.join(_ROTATION_TYPES)}.")
        # Compare the exact type: in Python a bool is also an int.
        if type(value) is not _ROTATION_TYPES[name] or value < 0:
            raise ConfigError(f"{flag}: {name} cannot be {json.dumps(value)}")
    return LogRotation(
        max_size_bytes=(given.get("maxsize") or 100) * MIB,
        max_age_days=given.get("maxage", 0),
        max_backups=given.get("maxbackups", 0),
        local_time=given.get("localtime", False),
        compress=given.get("compress", False),
    )


def parse_rate_limit_overrides(text: str) -> dict[str, int]:
    """`name=rate,name=rate` -> requests per second by name. A name may contain `=`."""
    flag, hint = "--rate-limit-overrides", "For example: batch=50,root=0, in requests per second; 0 means no limit."
    rates: dict[str, int] = {}
    for part in parse_list(text):
        name, _, rate_text = (tidy(each) for each in part.rpartition("="))
        if not name:
            raise ConfigError(f"{flag}: {part!r} is not of the form name=rate", hint)
        if name in rates:
            raise ConfigError(f"{flag}: {name!r} is given twice", "Remove one of the two.")
        if name == "*":
            raise ConfigError(f"{flag}: names have no wildcards", "Set the limit for all clients with --rate-limit.")
        try:
            rates[name] = parse_int(rate_text)
        except ValueError as why:
            raise ConfigError(f"{flag}, name {name!r}: {why}", hint) from None
        if not 0 <= rates[name] <= MAX_RATE_LIMIT:
            raise ConfigError(f"{flag}, name {name!r}: {rate_text} is not between 0 and {MAX_RATE_LIMIT}", hint)
    return rates


def parse_allowed(text: str) -> frozenset[str]:
    """Origins or host names. A trailing slash is dropped, because browsers send none."""
    return frozenset(part.rstrip("/") for part in parse_list(text))

"""The flags that name the members to call and the user, as in etcdctl."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

from raftkv.cli.framework.connection import GLOBAL
from raftkv.cli.framework.flags import LIST, SWITCH
from raftkv.cli.tls import add_tls_flags, given_tls_flags, tls_for
from raftkv.config.durations import parse_seconds
from raftkv.config.urls import Url, with_scheme
from raftkv.errors import UsageError
from raftkv.tools.target import Credentials, Target

if TYPE_CHECKING:
    from raftkv.cli.arguments import Parser

T = TypeVar("T")

DEFAULT_ENDPOINT: Final = "127.0.0.1:2379"
_WITHOUT_EFFECT: Final = (
    "keepalive-time",
    "keepalive-timeout",
    "max-recv-bytes",
    "max-request-bytes",
    "write-out",
    "debug",
    "hex",
    "insecure-discovery",
)
"""Scripts for etcdctl give these to every command."""


def add_target_flags(parser: Parser) -> None:
    parser.add_argument("--endpoints", metavar="URL,...", help=f"client URLs of members ({DEFAULT_ENDPOINT})")
    parser.add_argument("--user", metavar="NAME[:PASSWORD]", help="user to log in as; without PASSWORD it is asked for")
    parser.add_argument("--password", help="password of the user")
    add_tls_flags(parser)
    whole = "give up after this time, download included (no limit while the member responds)"
    parser.add_argument("--command-timeout", type=_seconds, metavar="TIME", help=whole)
    parser.add_argument("--dial-timeout", type=_seconds, metavar="TIME", help="how long to wait for a connection (5s)")
    parser.add_argument("--insecure-transport", action=argparse.BooleanOptionalAction, help=argparse.SUPPRESS)
    parser.ignore(GLOBAL[name] for name in _WITHOUT_EFFECT)


def _timeout_s(text: str) -> float | None:
    """Releases before 0.2.0 ignored these timeouts, so old scripts may omit the unit. Raises ValueError."""
    if text.isdecimal() and int(text):
        sys.stderr.write(f"raftkv: the timeout {text} has no unit, and so no effect; write {text}s\n")
        return None
    return parse_seconds(text) if text else None


def _seconds(text: str) -> float | None:
    try:
        return _timeout_s(text)
    except ValueError as why:
        raise argparse.ArgumentTypeError(str(why)) from None


def use_environment(arguments: argparse.Namespace) -> None:
    """Take what was not given from the variables of etcdctl. Raises UsageError."""
    if arguments.endpoints is None:
        arguments.endpoints = ",".join(_variable("endpoints", LIST.parse) or ()) or DEFAULT_ENDPOINT
    addresses = LIST.parse(arguments.endpoints)
    names = ["user"]
    if not all(each.startswith(("http://", "unix:")) for each in addresses):
        names += ["cacert", "cert", "key"]
    parsers: dict[str, Callable[[str], object]] = dict.fromkeys(names, str)
    parsers |= {"command_timeout": _timeout_s, "dial_timeout": _timeout_s, "insecure_transport": SWITCH.parse}
    for name, parse in parsers.items():
        if getattr(arguments, name) is None:
            setattr(arguments, name, _variable(name, parse))
    if any(each.startswith(("https://", "unixs:")) for each in addresses) or _uses_tls(arguments):
        skips = arguments.insecure_skip_tls_verify or _variable("insecure_skip_tls_verify", SWITCH.parse)
        arguments.insecure_skip_tls_verify = bool(skips)
    if arguments.password is None and arguments.user is not None and ":" not in arguments.user:
        arguments.password = _variable("password", str)


def _variable(name: str, parse: Callable[[str], T]) -> T | None:
    """None if it is empty or not set. Raises UsageError."""
    variable = f"ETCDCTL_{name.upper()}"
    text = os.environ.get(variable)
    try:
        return parse(text) if text else None
    except ValueError as why:
        raise UsageError(f"{variable}: {why}") from None


def _uses_tls(arguments: argparse.Namespace) -> bool:
    """For an address without a scheme."""
    return bool(given_tls_flags(arguments)) or arguments.insecure_transport is False


def targets_of(arguments: argparse.Namespace) -> list[Target]:
    """After `use_environment`. Raises UsageError, and StartError for unusable TLS files."""
    urls = _urls_of(arguments)
    tls_for(max(urls, key=lambda url: url.is_tls), arguments)  # its errors name the flags, unlike the client's
    plain = Target(urls[0], credentials_of(arguments), arguments.dial_timeout or None)
    secure = plain._replace(
        cacert=arguments.cacert, cert=arguments.cert, key=arguments.key, verify=not arguments.insecure_skip_tls_verify
    )
    return [(secure if url.is_tls else plain)._replace(url=url) for url in urls]


def _urls_of(arguments: argparse.Namespace) -> Sequence[Url]:
    """Without a scheme, an address is called with https if a TLS flag is given, or --insecure-transport=false."""
    addresses = LIST.parse(arguments.endpoints)
    if not addresses:
        raise UsageError("--endpoints is empty", "Name a member, or leave --endpoints out")
    scheme = "https" if _uses_tls(arguments) else "http"
    try:
        return list(dict.fromkeys(Url.parse(with_scheme(each, scheme).rstrip("/")) for each in addresses))
    except ValueError as error:
        raise UsageError(f"--endpoints: {error}") from None


def credentials_of(arguments: argparse.Namespace) -> Credentials | None:
    """Raises UsageError."""
    if not arguments.user:
        if arguments.password:
            raise UsageError("--password needs --user")
        return None
    name, colon, password = arguments.user.partition(":")
    if arguments.password is not None:
        name, password = arguments.user, arguments.password
    elif not colon:
        if not sys.stdin.isatty():
            raise UsageError("--user: the password is missing", f"Write --user {name}:PASSWORD, or add --password")
        from raftkv.cli.framework.connection import ask_password

        password = ask_password("Password: ", f"write --user {name}:PASSWORD")
    if os.fsencode(name + password).decode(errors="replace") != name + password:
        raise UsageError("--user: the name or the password is not UTF-8")
    return Credentials(name, password)

"""Turns etcdctl's environment variables into the arguments of a client."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

T = TypeVar("T")

_UNIX: Final = ("unix:", "unixs:")


def client_arguments(environ: Mapping[str, str], overrides: Mapping[str, Any]) -> dict[str, Any]:
    """An empty variable counts as unset. Raises ValueError."""
    from raftkv.config.durations import parse_seconds  # importing the client loads no part of the configuration
    from raftkv.config.env_files import client_value

    def read(name: str, parse: Callable[[str], T]) -> T | None:
        text = client_value(f"ETCDCTL_{name}", environ.get(f"ETCDCTL_{name}", ""))
        try:
            return parse(text) if text else None
        except ValueError as error:
            raise ValueError(f"ETCDCTL_{name} is {text!r}: {error}") from None

    if "endpoints" not in overrides and read("DISCOVERY_SRV", bool):
        raise ValueError("the client does not support ETCDCTL_DISCOVERY_SRV: unset it, and set ETCDCTL_ENDPOINTS")
    files = {"ca": read("CACERT", str), "cert": read("CERT", str), "key": read("KEY", str)}
    given = overrides.get("endpoints", read("ENDPOINTS", str) or "127.0.0.1:2379")
    endpoints = [each.strip() for each in (given.split(",") if isinstance(given, str) else given) if each.strip()]
    if any(overrides.get(name, file) for name, file in files.items()) or read("INSECURE_TRANSPORT", _boolean) is False:
        endpoints = [each if "://" in each or each.startswith(_UNIX) else f"https://{each}" for each in endpoints]
    found: dict[str, Any] = {
        "verify": not read("INSECURE_SKIP_TLS_VERIFY", _boolean),
        "timeout": read("COMMAND_TIMEOUT", parse_seconds),
        "connect_timeout": read("DIAL_TIMEOUT", parse_seconds) or None,
    }
    if any(each.startswith(("https://", "unixs:")) for each in endpoints):  # etcdctl ignores the files for http://
        found |= files
    if "user" not in overrides and "token" not in overrides:
        if token := read("AUTH_JWT_TOKEN", str):
            found["token"] = token
        elif user := read("USER", _utf8):
            found |= {"user": user, "password": None if ":" in user else read("PASSWORD", _utf8)}
    return {name: value for name, value in found.items() if value is not None} | {**overrides, "endpoints": endpoints}


def _utf8(text: str) -> str:
    """In an ASCII locale, Python turns each other byte of a variable into a surrogate."""
    return text.encode(errors="surrogateescape").decode(errors="surrogateescape")


def _boolean(text: str) -> bool:
    if text.lower() not in ("1", "t", "true", "0", "f", "false"):
        raise ValueError("it must be true or false")
    return text.lower() in ("1", "t", "true")

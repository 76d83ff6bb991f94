"""Which settings ask for protection. One that would be ignored stops the start: a warning is read too late."""

from __future__ import annotations

from typing import Any, Final

from raftkv.config.durations import parse_duration
from raftkv.config.inputs import Given, Inputs
from raftkv.config.kinds import parse_list
from raftkv.config.settings import SECOND_NS
from raftkv.config.tables import SETTINGS
from raftkv.errors import ConfigError

CLIENT_CERTIFICATE: Final = ("cert-file", "key-file", "auto-tls")
CLIENT_LIMITS: Final = ("client-crl-file", "client-cert-allowed-hostname")
CLIENT_AUTH: Final = ("client-cert-auth", "trusted-ca-file")
PEER_CERTIFICATE: Final = ("peer-cert-file", "peer-key-file", "peer-client-cert-file", "peer-client-key-file")
PEER_LIMITS: Final = ("peer-crl-file", "peer-cert-allowed-cn", "peer-cert-allowed-hostname")

PROTECTIVE: Final = frozenset(
    {
        *CLIENT_CERTIFICATE,
        *CLIENT_LIMITS,
        *CLIENT_AUTH,
        *PEER_CERTIFICATE,
        *PEER_LIMITS,
        *("peer-auto-tls", "peer-client-cert-auth", "peer-trusted-ca-file", "tls-min-version", "cipher-suites"),
        *("discovery-insecure-transport", "discovery-cacert", "discovery-cert", "discovery-key"),
        *("auth-token", "auth-token-ttl", "bcrypt-cost", "audit-log", "console", "enable-grpc-gateway"),
        *("host-whitelist", "rate-limit", "rate-limit-overrides"),
    }
)
"""Settings that can be stricter than their default. The loader has its own rules for root's password."""


def is_stricter(name: str, value: Any) -> bool:
    """Whether this value of a setting protects more than its default."""
    if name not in PROTECTIVE:
        return False
    default = SETTINGS[name].default_value()
    match name:
        case "auth-token-ttl":
            return bool(0 < value < default)
        case "auth-token":
            return any(map(_shortens_tokens, parse_list(value)))
        case "host-whitelist":
            return bool(value) and "*" not in value
        case "bcrypt-cost":
            return bool(value > default)
        case "console":
            return bool(value == "off")
    return bool(value != default)


def _shortens_tokens(option: str) -> bool:
    """For an option of --auth-token."""
    try:
        return option.startswith("ttl=") and is_stricter("auth-token-ttl", parse_duration(option[4:]) / SECOND_NS)
    except ValueError:
        return False


def reject_ignored(inputs: Inputs, name: str, value: Any, origin: str, why: str) -> None:
    """Adds a problem if `origin` asks for protection with this value of a setting, and `inputs` do not.

    `why`: the reason that `origin` is ignored.
    """
    kept = inputs.values.get(name)
    if name == "data-dir" and value and kept is None:
        inputs.ignored_data_dir = Given(value, origin), why
    if is_stricter(name, value) and (kept is None or not is_stricter(name, kept.value)):
        instead = f"{name} in the configuration file" if "config-file" in inputs.values else SETTINGS[name].env
        hint = f"Set {instead} instead. To run without this protection, remove {origin}."
        inputs.problems.add(ConfigError(f"{origin} asks for protection, but {why}", hint), name)

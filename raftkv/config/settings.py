"""A setting: one row of the table of all settings, which is in `tables`.

Flags, ETCD_* variables, YAML keys, the help and docs/reference/configuration.md all come from this table. Names,
defaults and aliases are those of etcd. `inputs` and `yamlfile` read the values; `checks` compares them.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from raftkv.config.kinds import Kind


@dataclass(frozen=True, slots=True)
class Setting:
    """One row of the table."""

    name: str
    """The flag without dashes; also the YAML key, and the base of the environment variable."""
    kind: Kind
    default: str
    """As it is written on the command line."""
    help: str
    """What it does, in full sentences, for readers who know neither etcd nor raftkv."""
    default_note: str = ""
    """Shown instead of the default if that depends on other settings."""
    choices: tuple[str, ...] = ()
    """For STRING: all possible values. Case-insensitive."""
    synonyms: Mapping[str, str] = field(default_factory=dict)
    """Alternative spelling, in lower case -> the choice that it means."""
    verbatim: bool = False
    """A secret: spaces and quotes around it are part of it."""
    directory: str = ""
    """Template of the data directory, with {} for the value. If it exists for the untrimmed value, it stays in use."""
    minimum: int | None = None
    """For INT and DURATION (in ns)."""
    maximum: int | None = None
    """For INT."""
    experimental: bool = False
    """Also accepted as --experimental-NAME, which is deprecated since etcd 3.6."""
    yaml: tuple[str, ...] = ()
    """Additional paths in the YAML file, such as "client-transport-security.cert-file"."""
    unsupported: str = ""
    """The feature of etcd that it needs and raftkv lacks. Only the default is accepted then."""
    no_effect: str = ""
    """Why the setting has no effect, to follow "no effect: "; empty if it has one."""
    deprecated: str = ""
    """What to use instead, to follow "deprecated: "."""

    @property
    def env(self) -> str:
        return env_name(self.name)

    @property
    def aliases(self) -> tuple[str, ...]:
        return (f"experimental-{self.name}",) if self.experimental else ()

    def default_value(self) -> Any:
        return self.kind.parse(self.default)

    def parse(self, text: str) -> Any:
        """Parses and validates a value. Raises ValueError with a description of the bad value."""
        return self.check(self.kind.parse(text))

    def check(self, value: Any) -> Any:
        """Checks limits and choices of a value that has the right type. Raises ValueError."""
        if self.choices and value not in self.choices:
            word = value.lower()
            known = {choice.lower(): choice for choice in self.choices} | dict(self.synonyms)
            if word not in known:
                raise ValueError(f"{value!r} is not one of {', '.join(filter(None, self.choices))}")
            return known[word]
        if self.minimum is not None and value < self.minimum:
            raise ValueError(f"{self.kind.format(value)} is less than {self.kind.format(self.minimum)}, the minimum")
        if self.maximum is not None and value > self.maximum:
            raise ValueError(f"{self.kind.format(value)} is greater than {self.kind.format(self.maximum)}, the maximum")
        return value


def env_name(flag: str) -> str:
    """The environment variable of a flag: ETCD_FOO_BAR for foo-bar."""
    return "ETCD_" + flag.upper().replace("-", "_")


@dataclass(frozen=True, slots=True)
class FeatureGate:
    """One name in --feature-gates."""

    name: str
    default: bool
    help: str
    stage: str = "alpha"
    """alpha or beta. AllAlpha and AllBeta switch all gates of a stage."""
    alias: str = ""
    """The deprecated flag of etcd 3.5 that sets it."""
    no_effect: str = ""
    """Why the gate has no effect; empty if it has one."""


MIB: Final = 1024 * 1024
SECOND_NS: Final = 1_000_000_000
MAX_RATE_LIMIT: Final = 1_000_000_000

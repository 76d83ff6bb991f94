"""The values from flags, environment or file, each with its origin.

Owns the rules for a setting that is given twice, the notices about old names, and the hints for misspelt ones. Checks
each value by itself; `checks` compares them with each other.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from raftkv.config.kinds import BOOL, Kind
from raftkv.config.nearest import nearest
from raftkv.config.problems import Problems
from raftkv.config.root_password import RootPassword
from raftkv.config.settings import FeatureGate, Setting
from raftkv.config.tables import FEATURE_GATES, SETTINGS
from raftkv.config.tables.retired import RETIRED
from raftkv.config.tidy import has_placeholder, tidy
from raftkv.errors import ConfigError


class Notice(NamedTuple):
    """A warning raised before logging is set up. The server logs it at startup."""

    text: str
    """The log message, without variable parts."""
    fields: Mapping[str, Any]


class Given(NamedTuple):
    """A value that was set explicitly."""

    value: Any
    origin: str
    """Where it was set, for messages: `flag --name`, `environment variable ETCD_NAME`, or `name` in the file."""


@dataclass(frozen=True, slots=True)
class Spelling:
    """What a flag name refers to: a setting, or a feature gate (for the bool flags of etcd 3.5)."""

    kind: Kind
    parse: Callable[[str], Any]
    setting: Setting | None
    gate: FeatureGate | None
    deprecated: str
    """What to use instead; empty if the name is current."""

    @property
    def about(self) -> str:
        """The name of the setting under which problems are reported."""
        return "feature-gates" if self.setting is None else self.setting.name


def _spellings() -> dict[str, Spelling]:
    names: dict[str, Spelling] = {}
    for setting in SETTINGS.values():
        names[setting.name] = Spelling(setting.kind, setting.parse, setting, None, setting.deprecated)
        for alias in setting.aliases:
            names[alias] = Spelling(setting.kind, setting.parse, setting, None, f"use --{setting.name}")
    for gate in FEATURE_GATES.values():
        if gate.alias:
            instead = f"use --feature-gates={gate.name}=true"
            names[gate.alias] = Spelling(BOOL, BOOL.parse, None, gate, instead)
    return names


SPELLINGS: Final[Mapping[str, Spelling]] = _spellings()
"""Every flag name, including aliases -> what it sets."""


@dataclass(slots=True)
class Inputs:
    """All values read from flags, environment or file."""

    values: dict[str, Given] = field(default_factory=dict)
    """Setting name -> value."""
    gates: dict[str, Given] = field(default_factory=dict)
    """Feature gate name -> bool, from old flags only. --feature-gates is in `values`."""
    root_password: RootPassword | None = None
    """Apart from `values`, which are logged and shown."""
    ignored_data_dir: tuple[Given, str] | None = None
    """One that is named where it is not read, and why it is not."""
    notices: list[Notice] = field(default_factory=list)
    no_effect: dict[str, str] = field(default_factory=dict)
    """Name of a setting without effect -> why."""
    problems: Problems = field(default_factory=Problems)

    def clean(self, spelling: Spelling, text: str, origin: str) -> str:
        """The text without the quotes and spaces that tools leave around it."""
        setting = spelling.setting
        if setting is not None and setting.verbatim:
            return text.rstrip("\r\n")
        if has_placeholder(text):
            notice = Notice("value contains an unexpanded template placeholder", {"setting": origin})
            self.notices.append(notice)
        cleaned = tidy(text)
        if cleaned != text and setting is not None and setting.directory:
            directory = setting.directory.format(text)
            if os.path.lexists(directory):  # created before raftkv removed quotes and spaces
                fields = {"setting": origin, "directory": directory}
                why = "using an existing directory whose name has surrounding quotes or spaces"
                self.notices.append(Notice(why, fields))
                return text
        return cleaned

    def add(self, spelling: Spelling, value: Any, origin: str) -> None:
        """Raises ConfigError if the same setting was already set by another source."""
        if spelling.setting is not None:
            target, key = self.values, spelling.setting.name
        else:
            assert spelling.gate is not None
            target, key = self.gates, spelling.gate.name
        earlier = target.get(key)
        if earlier is not None and earlier.origin != origin:
            raise ConfigError(f"{earlier.origin} and {origin} set the same thing", "Remove one of the two.")
        if earlier is not None and earlier.value != value:
            self.notices.append(Notice("flag is set twice; using the last value", {"flag": origin}))
        target[key] = Given(value, origin)
        if spelling.deprecated and earlier is None:
            fields = {"setting": origin, "instead": spelling.deprecated}
            self.notices.append(Notice("setting is deprecated", fields))


def unknown_name_hint(name: str, names: Iterable[str], prefix: str = "") -> str:
    if name in RETIRED:
        return f"It no longer exists: {RETIRED[name].why}."
    match = nearest(name, names)
    return f"Did you mean {prefix}{match}?" if match else ""

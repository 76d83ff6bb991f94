"""The --config-file: YAML whose keys are the names of the flags.

Uses YAML's nodes instead of loaded values: only nodes have line numbers, and strings such as `name: 0123` or
`auto-compaction-retention: 1:30` must stay as they are written. An unknown key is an error only if ignoring it may be
unsafe. All problems are collected, not only the first.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import yaml

from raftkv.config.durations import parse_duration
from raftkv.config.inputs import SPELLINGS, Inputs, Notice, Spelling, unknown_name_hint
from raftkv.config.kinds import COMMAS, DURATION, JSON, LIST, Kind, parse_bool
from raftkv.config.nearest import nearest
from raftkv.config.numbers import parse_int
from raftkv.config.problems import Problems
from raftkv.config.protection import PROTECTIVE
from raftkv.config.tables.retired import RETIRED
from raftkv.config.tables.security import AUTH, SECURITY
from raftkv.config.tidy import tidy
from raftkv.config.yamltext import NULL, compose
from raftkv.errors import ConfigError

_INT, _BOOL = (f"tag:yaml.org,2002:{name}" for name in ("int", "bool"))
_NODE_NAMES: Final[Mapping[type, str]] = {yaml.SequenceNode: "a list", yaml.MappingNode: "a map"}
_WANTED: Final[Mapping[str, str]] = {
    "string": "a string",
    "bool": "true or false",
    "int": "a whole number",
    "duration": "a duration",
    "urls": "a list of URLs",
    "list": "a list",
}
"""Name of a kind -> its name in messages."""
_NEVER_EMPTY: Final = frozenset({"bool", "int", "duration", "urls"})
"""For these kinds, and for settings with choices, an empty string means unset. Templates often produce one."""
_SHORT_NS: Final = 1_000_000
"""A shorter duration without a unit was probably meant in seconds."""
MAX_FILE_BYTES: Final = 1024 * 1024


def _yaml_paths() -> dict[str, Spelling]:
    paths = {name: spelling for name, spelling in SPELLINGS.items() if name != "config-file"}
    for name, spelling in SPELLINGS.items():
        if spelling.setting is not None and name == spelling.setting.name:
            paths |= dict.fromkeys(spelling.setting.yaml, spelling)
    return paths


YAML_PATHS: Final[Mapping[str, Spelling]] = _yaml_paths()
"""Dotted path in the file -> what it sets: "name", "client-transport-security.cert-file"."""

_MAPS: Final = frozenset(
    key_path[:end] for key_path in YAML_PATHS for end in range(len(key_path)) if key_path[end] == "."
)
"""Paths that are maps: "client-transport-security", "discovery-config.client"."""


def read_yaml(path: Path) -> Inputs:
    """Everything that the file sets. Keys without a value are ignored.

    Raises ConfigError if the file cannot be read or is not a YAML map. Unknown keys, duplicate keys and invalid values
    become problems of the result.
    """
    try:
        with path.open("rb") as file:
            raw = file.read(MAX_FILE_BYTES + 1)
    except OSError as why:
        raise ConfigError(f"--config-file {path} cannot be read: {why.strerror}") from None
    if len(raw) > MAX_FILE_BYTES:
        raise ConfigError(f"--config-file {path} is larger than 1 MiB, the limit for a configuration file")
    inputs = Inputs(problems=Problems(str(path)))
    if (root := compose(path, raw)) is not None:
        _read_map(inputs, root, "")
    return inputs


def _read_map(inputs: Inputs, node: yaml.MappingNode, prefix: str) -> None:
    """Recursive; `_MAPS` limits the depth."""
    seen: set[str] = set()
    for key, value in node.value:
        line = key.start_mark.line + 1
        if not isinstance(key, yaml.ScalarNode):
            inputs.problems.add_parse_error(ConfigError("a key must be the name of a setting"), line=line)
            continue
        key_path = prefix + key.value
        if key.value in seen:
            inputs.problems.add_parse_error(
                ConfigError(f"{key_path} is given twice", "Keep one of the two."), line=line
            )
            continue
        seen.add(key.value)
        if key.value.endswith("ca-file") and key_path in RETIRED and _has_successor(node, key.value):
            inputs.no_effect[key_path] = RETIRED[key_path].why
        elif key_path in RETIRED:
            _read_retired(inputs, key_path, value)
        elif key_path not in YAML_PATHS and key_path not in _MAPS:
            _read_unknown(inputs, key, prefix)
        elif value.tag == NULL:
            continue
        elif key_path in YAML_PATHS:
            _read_setting(inputs, key_path, value)
        elif isinstance(value, yaml.MappingNode):
            _read_map(inputs, value, key_path + ".")
        else:
            about = [spelling.about for inner, spelling in YAML_PATHS.items() if inner.startswith(key_path + ".")]
            inputs.problems.add_parse_error(ConfigError(f"{key_path} must be a map of settings"), *about, line=line)


def _has_successor(node: yaml.MappingNode, ca_key: str) -> bool:
    """Whether trusted-ca-file is set beside ca-file. It makes clients show a certificate, as ca-file did."""
    successor = ca_key.replace("ca-file", "trusted-ca-file")
    return any(key.value == successor and value.tag != NULL and value.value for key, value in node.value)


def _is_safe_to_ignore(key_path: str, meant: str) -> bool:
    """False if the key may be meant to secure the member, or to say where its data is. `meant`: the most similar."""
    if "." in key_path or key_path == "<<" or meant in _MAPS or meant in ("name", "data-dir", "wal-dir"):
        return False
    is_unindented = any(path.endswith(f"-transport-security.{key_path}") for path in YAML_PATHS)
    if is_unindented or "password" in key_path.lower():
        return False
    setting = YAML_PATHS[meant].setting if meant in YAML_PATHS else None
    return setting is None or not (setting.name in PROTECTIVE or setting in (*SECURITY, *AUTH))


def _read_unknown(inputs: Inputs, key: yaml.ScalarNode, prefix: str) -> None:
    """etcd ignores every unknown key."""
    siblings = {
        key_path.removeprefix(prefix).partition(".")[0] for key_path in YAML_PATHS if key_path.startswith(prefix)
    }
    where = f" in {prefix.removesuffix('.')}" if prefix else ""
    error = ConfigError(f"unknown setting {key.value!r}{where}", unknown_name_hint(key.value, siblings))
    similar = prefix + nearest(key.value, siblings)
    if _is_safe_to_ignore(prefix + key.value, similar):
        fields = {"key": key.value, "line": key.start_mark.line + 1, "hint": error.hint}
        inputs.notices.append(Notice("ignoring unknown key in the configuration file", fields))
        return
    meant = YAML_PATHS.get(similar)
    about = () if meant is None else (meant.about,)
    inputs.problems.add_parse_error(error, *about, line=key.start_mark.line + 1)


def _read_retired(inputs: Inputs, key_path: str, node: yaml.Node) -> None:
    """A setting that no longer exists is ignored, unless ignoring its value would be unsafe."""
    gone = RETIRED[key_path]
    value = tidy(node.value).lower() if isinstance(node, yaml.ScalarNode) else None
    if gone.harmless and node.tag != NULL and value not in gone.harmless:
        error = ConfigError(f"{key_path} no longer exists: {gone.why}", gone.instead)
        inputs.problems.add_parse_error(error, line=node.start_mark.line + 1)
    elif node.tag != NULL:
        inputs.no_effect[key_path] = gone.why


def _read_setting(inputs: Inputs, key_path: str, node: yaml.Node) -> None:
    spelling, line = YAML_PATHS[key_path], node.start_mark.line + 1
    try:
        value = _value(inputs, key_path, node)
        if value is not None:
            inputs.add(spelling, value, key_path)
            inputs.problems.place(spelling.about, line)
    except ValueError as why:
        inputs.problems.add_parse_error(ConfigError(f"{key_path}: {why}"), spelling.about, line=line)
    except ConfigError as why:
        inputs.problems.add_parse_error(why, spelling.about, line=line)


def _value(inputs: Inputs, key_path: str, node: yaml.Node) -> Any:
    """None if the text is empty. Raises ValueError."""
    spelling = YAML_PATHS[key_path]
    if spelling.kind is LIST and isinstance(node, yaml.SequenceNode):
        return tuple(dict.fromkeys(tidy(text) for text in _texts(node)))
    text = inputs.clean(spelling, _text(spelling.kind, node), key_path)
    has_choices = spelling.setting is not None and bool(spelling.setting.choices)
    if not text and (has_choices or spelling.kind.name in _NEVER_EMPTY):
        return None
    if spelling.kind is DURATION and spelling.setting is not None:
        return spelling.setting.check(_duration(inputs, key_path, text))
    return spelling.parse(text)


def _text(kind: Kind, node: yaml.Node) -> str:
    """A list or a map in the syntax of the flag: a,b and name=a,name=b."""
    if isinstance(node, yaml.SequenceNode) and kind.has_commas:
        return ",".join(_texts(node))
    if isinstance(node, yaml.MappingNode) and kind is COMMAS:
        pairs = ((_scalar(key), value) for key, value in node.value)
        return ",".join(
            f"{name}={text}"
            for name, value in pairs
            for text in (_texts(value) if isinstance(value, yaml.SequenceNode) else [_scalar(value)])
        )
    if isinstance(node, yaml.MappingNode) and kind is JSON:
        return json.dumps({_scalar(key): _json_value(value) for key, value in node.value})
    return _scalar(node, _WANTED[kind.name])


def _json_value(node: yaml.Node) -> int | str:
    text = _scalar(node)
    if node.tag == _INT:
        return parse_int(text)
    return parse_bool(text) if node.tag == _BOOL else text


def _texts(node: yaml.SequenceNode) -> list[str]:
    return [_scalar(item) for item in node.value if item.tag != NULL]


def _scalar(node: yaml.Node, wanted: str = "a string") -> str:
    if not isinstance(node, yaml.ScalarNode):
        raise ValueError(f"expected {wanted}, got {_NODE_NAMES[type(node)]}")
    if "\0" in node.value:
        raise ValueError("a setting cannot contain a NUL character")
    return str(node.value)


def _duration(inputs: Inputs, key_path: str, text: str) -> int:
    """Nanoseconds. As in etcd, a number without a unit means nanoseconds."""
    try:
        ns = parse_int(text)
    except ValueError:
        return parse_duration(text)
    if 0 < ns < _SHORT_NS:
        fields = {"setting": key_path, "value": text, "seconds": f"{text}s"}
        inputs.notices.append(
            Notice("duration without a unit in the configuration file is read as nanoseconds", fields)
        )
    return ns

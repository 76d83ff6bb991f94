"""Writes docs/reference/configuration.md from the table of settings. `make docs` runs it."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Final

from raftkv.config.capabilities import UNSUPPORTED
from raftkv.config.settings import Group, Setting, Status
from raftkv.config.tables import FEATURE_GATES, SETTINGS

_INTRODUCTION: Final = """\
# Configuration

<!-- Written by `python -m raftkv.config.docs`; edit the tables in raftkv/config/tables instead. -->

`raftkv serve` has the settings of etcd, with the same names. There are three ways to set them:

| Way | Example |
|---|---|
| Flag, with one or two dashes | `--name=n1`, `-name n1`; bool flags need `=`: `--pre-vote=false` |
| Environment variable | `ETCD_NAME=n1` |
| YAML file | `--config-file=raftkv.yml` (or `ETCD_CONFIG_FILE`) with the line `name: n1` |

- **Set each setting only once.** A flag and an environment variable for the same setting are an error, and so are an
  old `--experimental-` name and its new name. An empty variable counts as not set.
- **A file replaces everything else.** With a configuration file, all other flags and variables are ignored, and the log
  lists them.
- **`RAFTKV_DEFAULTS` replaces built-in defaults.** It holds flags, separated by spaces, that yield to all three ways.
  [The image](../operations/containers.md#the-images) uses it.
- **Nothing is ignored silently.** An unknown flag or an unknown key in the file is an error, which suggests the most
  similar name. Unknown `ETCD_*` variables are logged, and so are settings without effect in raftkv, with the reason.
- **All problems are reported at once**, those in a file with their line.

Exit codes: 0 normal stop, 2 a flag does not exist or has a value that cannot be read, 1 any other error.

## How values are written

Flags, variables and the file use the same syntax. Spaces, carriage returns and quotes around a value are removed,
because Compose files, env files and templates leave them there. Only `discovery-password` is used unchanged.

| Kind | Syntax | Refused as ambiguous |
|---|---|---|
| Number | `10000`, `1e+04`, `5.0`, `0x10`; `010` is octal | `10.000`, `10,000` |
| Bytes | `8589934592`, `8GiB`, `8Gi`, `8.589934592e+09` | `8G`, `8GB`: powers of 1000 or of 1024 |
| Duration | `1h30m`, `10s`, `100ms`, `7d`, `5 min` | `10` in a flag or variable |
| Milliseconds, seconds | `1000`, or a duration: `1s` | |
| Bool | `true`, `yes`, `on`, `1` and their opposites, in upper or lower case | |
| One of several words | upper or lower case; `WARNING` means `warn` | |
| URLs | `http://host:port`, `https://host:port`, `unix:///path`, `http://[::1]:2379` | `host:port`, `::1:2379` |
| List, URLs | separated by commas; in the file also a YAML list | |

- In the file, a duration without a unit counts nanoseconds, as in etcd: `10000000000` is 10s. If it is shorter than a
  millisecond, a warning is logged, because it was probably meant in seconds.
- Listen URLs need an IP address or `localhost`.
- `initial-cluster` and `feature-gates` may be YAML maps: `n1: http://10.0.0.1:2380`.
- The file may be UTF-8, UTF-16 or UTF-32, with or without a byte-order mark.

## Files from older releases of etcd

The sample file of etcd and files since etcd 3.3 work unchanged. Settings that etcd has removed (`enable-v2`,
`proxy: off`, `log-package-levels`, `debug` and others) have no effect, and one warning lists them. Two are errors,
because ignoring them would do harm: `proxy: on`, because raftkv has no proxy, and `ca-file` with a file, because
without `trusted-ca-file` clients without a certificate would get in.

## Where raftkv differs from etcd

- Unknown and duplicate keys in the configuration file are errors. etcd ignores them, so that a misspelt security
  setting goes unnoticed.
- The default of `log-format` is `auto`: plain text. In etcd it is `json`.
- Values may be written in more ways than in etcd, and TLS settings may also be at the top level of the file, under the
  names of their flags.
- Settings marked *raftkv only* do not exist in etcd.
- Settings marked *not supported yet* are errors, unless they have their default value.
"""

_GATES: Final = """\
## Feature gates

`--feature-gates=Name=true,Other=false`. `AllAlpha` and `AllBeta` set all gates of their stage that are not named. An
unknown name is an error.

| Gate | Default | Stage | What it does | Old flag |
|---|---|---|---|---|
"""


_COLUMNS: Final = """\
| Setting | Type | Default | What it does | Status |
|---|---|---|---|---|
"""


def render() -> str:
    """The whole page."""
    parts = [_INTRODUCTION]
    for group in Group:
        rows = "".join(_row(setting) for setting in SETTINGS.values() if setting.group is group)
        parts.append(f"## {group.value}\n\n{_COLUMNS}{rows}")
    parts.append(_GATES + "".join(_gate_rows()))
    return "\n".join(parts)


def _row(setting: Setting) -> str:
    choices = ", ".join(f"`{choice}`" for choice in setting.choices if choice)
    cells = (
        f"`--{setting.name}`<br>`{setting.env}`",
        setting.kind.name,
        f"`{setting.default_note or setting.default or '(empty)'}`",
        setting.help + (f" One of {choices}." if choices else "") + _other_names(setting),
        _status(setting),
    )
    return "| " + " | ".join(_cell(cell) for cell in cells) + " |\n"


def _other_names(setting: Setting) -> str:
    notes = [f" Old name: `--{alias}`." for alias in setting.aliases]
    if setting.yaml:
        notes.append(f" In the file also `{setting.yaml[0]}`.")
    if setting.deprecated:
        notes.append(f" Deprecated: {setting.deprecated}.")
    return "".join(notes)


def _status(setting: Setting) -> str:
    status = setting.status()
    if status is Status.NO_EFFECT:
        return f"{status.value}: {setting.why_no_effect()}"
    if status is Status.UNSUPPORTED:
        assert setting.needs is not None
        return f"{status.value}: {setting.needs.value}. {UNSUPPORTED[setting.needs]}"
    return str(status.value)


def _gate_rows() -> Iterator[str]:
    for gate in FEATURE_GATES.values():
        text = gate.help + (f" No effect: {gate.no_effect}." if gate.no_effect else "")
        alias = f"`--{gate.alias}`" if gate.alias else ""
        default = str(gate.default).lower()
        yield f"| `{gate.name}` | {default} | {gate.stage} | {_cell(text)} | {alias} |\n"


def _cell(text: str) -> str:
    return text.replace("|", "\\|")


if __name__ == "__main__":
    sys.stdout.write(render())

"""The settings of `raftkv serve` as flag declarations, for help and completion."""

from __future__ import annotations

from typing import Final

from raftkv.cli.framework.flags import SWITCH, TEXT, Flag
from raftkv.config.settings import FeatureGate, Setting
from raftkv.config.tables import FEATURE_GATES, SECTIONS

_METAVARS: Final = {"urls": "URL,...", "list": "TEXT,...", "string": "TEXT", "int": "N", "duration": "TIME"}
_ACTIONS: Final = (
    Flag(
        "print-config",
        "Validate the settings, print their effective values and sources, and exit. Secrets are hidden.",
        choices=("text", "json"),
        metavar="[=json]",
    ),
    Flag("version", "Print the versions and exit."),
)


def flag_sections() -> dict[str, tuple[Flag, ...]]:
    settings = {heading: tuple(map(_flag, rows)) for heading, rows in SECTIONS.items()}
    return {"Actions": _ACTIONS, **settings, "Feature gates": tuple(map(_gate, FEATURE_GATES.values()))}


def _flag(setting: Setting) -> Flag:
    sentences = [setting.help, *(f"Old name: --{alias}." for alias in setting.aliases)]
    if setting.deprecated:
        sentences.append(f"Deprecated: {setting.deprecated}.")
    if setting.no_effect:
        sentences.append(f"No effect: {setting.no_effect}.")
    if setting.unsupported:
        sentences.append(f"Not supported: {setting.unsupported}.")
    if default := setting.default_note or setting.default:
        sentences.append(f"Default: {default}")
    text = " ".join((*sentences, f"[{setting.env}]"))
    if setting.kind.name == "bool":
        return Flag(setting.name, text, SWITCH)
    choices = tuple(filter(None, setting.choices))
    metavar = "" if choices else _METAVARS[setting.kind.name]
    return Flag(setting.name, text, TEXT, choices=choices, metavar=metavar, completes="file")


def _gate(gate: FeatureGate) -> Flag:
    note = f" No effect: {gate.no_effect}." if gate.no_effect else ""
    return Flag(f"feature-gates={gate.name}=true", f"{gate.help} Default: {str(gate.default).lower()}.{note}")

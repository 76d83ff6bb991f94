"""Reads the ETCD_* variables."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from raftkv.config import compound
from raftkv.config.env_files import COMMENT_ADVICE, has_comment, without_comment
from raftkv.config.inputs import SPELLINGS, Inputs, Notice, Spelling
from raftkv.config.kinds import parse_list
from raftkv.config.nearest import nearest
from raftkv.config.protection import reject_ignored
from raftkv.config.settings import env_name
from raftkv.config.tables.retired import RETIRED
from raftkv.config.tidy import tidy
from raftkv.errors import ConfigError

_OWN_SYNTAX: Final[Mapping[str, Callable[[str], object]]] = {
    "initial-cluster": compound.parse_initial_cluster,
    "feature-gates": lambda text: compound.parse_feature_gates(text, {}),
    "auto-compaction-retention": lambda text: compound.parse_auto_compaction("periodic", text),
    "auth-token": compound.parse_auth_token,
    "rate-limit-overrides": compound.parse_rate_limit_overrides,
    "log-rotation-config-json": compound.parse_log_rotation,
    "audit-log-rotation-config-json": compound.parse_log_rotation,
    "discovery-endpoints": lambda text: compound.parse_endpoints("", parse_list(text), "http"),
}
"""Settings whose kind accepts any text -> the parser that the loader applies later."""
_FILES_TO_READ: Final = ("-file", "discovery-cert", "discovery-key", "discovery-cacert")
"""How the names of these settings end."""
_SERVICE_LINK: Final = re.compile("_(SERVICE_HOST|PORT)(_|$)")
"""Kubernetes sets such variables for every Service, and many have names like etcd-client."""
_TYPO_SIMILARITY: Final = 0.8
"""Higher than for a hint: the environment also has variables of other programs, such as ETCD_CACERT."""


def read_environ(environ: Mapping[str, str], inputs: Inputs) -> None:
    """Adds every ETCD_* variable that is not empty. Unknown ones become notices.

    Invalid values, settings that a flag has set too, and unknown variables that ask for protection become problems of
    `inputs`.
    """
    known = {env_name(name): spelling for name, spelling in SPELLINGS.items()}
    retired = {env_name(name): gone.why for name, gone in RETIRED.items()}
    for variable in sorted(environ):
        text = environ[variable]
        if not variable.startswith("ETCD_") or not text:
            continue
        spelling = known.get(variable)
        if variable in retired:
            inputs.no_effect[variable] = retired[variable]
            continue
        if spelling is None:
            inputs.notices.append(Notice("unrecognized environment variable", {"variable": variable}))
            continue
        origin = f"environment variable {variable}"
        if has_comment(text):
            text = _resolve_comment(spelling, text, origin, inputs)
        cleaned = inputs.clean(spelling, text, origin)
        if not cleaned:
            continue
        try:
            inputs.add(spelling, spelling.parse(cleaned), origin)
        except ValueError as why:
            inputs.problems.add_parse_error(ConfigError(f"{origin}: {why}"), spelling.about)
        except ConfigError as why:
            inputs.problems.add_parse_error(why, spelling.about)
    unread = {variable: text for variable, text in environ.items() if variable not in known}
    reject_ignored_variables(unread, inputs, "a member does not read it")


def reject_ignored_variables(environ: Mapping[str, str], inputs: Inputs, why: str) -> None:
    """Adds a problem for each variable that asks for protection which `inputs` lack, even if it is misspelt."""
    for variable, text in sorted(environ.items()):
        spelling = SPELLINGS.get(_setting_meant_by(variable))
        if spelling is not None and (cleaned := tidy(without_comment(text) if has_comment(text) else text)):
            with suppress(ValueError):  # not a value of that setting
                value = spelling.parse(cleaned)
                reject_ignored(inputs, spelling.about, value, f"environment variable {variable}", why)


def _setting_meant_by(variable: str) -> str:
    prefix, _, rest = variable.partition("_")
    name = rest.lower().replace("_", "-")
    if prefix == "RAFTKV":
        return name
    if prefix != "ETCD" or _SERVICE_LINK.search(variable):
        return ""
    if name in RETIRED:
        return name.replace("ca-file", "trusted-ca-file")
    meant = name if name in SPELLINGS else nearest(name, SPELLINGS, _TYPO_SIMILARITY)
    if meant and name not in SPELLINGS and "ca" in name.split("-"):  # the nearest name may be that of another file
        return "peer-trusted-ca-file" if "peer" in name else "trusted-ca-file"
    return meant


def file_named(text: str) -> str:
    """The path in a variable that names an existing file."""
    return without_comment(text) if has_comment(text) and not os.path.lexists(tidy(text)) else tidy(text)


def _resolve_comment(spelling: Spelling, text: str, origin: str, inputs: Inputs) -> str:
    """Removes the comment only if the value is invalid with it: a member may be running with that name or directory."""
    if not _is_valid(spelling, tidy(text)):
        return without_comment(text)
    fields = {"setting": origin, "advice": COMMENT_ADVICE}
    inputs.notices.append(Notice("value includes a # and the text after it", fields))
    return text


def _is_valid(spelling: Spelling, commented: str) -> bool:
    if spelling.about.endswith(_FILES_TO_READ):
        return os.path.lexists(commented)
    if spelling.about == "cipher-suites":
        return False
    try:
        spelling.parse(commented)
        _OWN_SYNTAX.get(spelling.about, str)(commented)
    except (ValueError, ConfigError):
        return False
    return True

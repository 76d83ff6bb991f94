"""Suggests what an unknown command may have meant: by meaning first, and only then by spelling.

Spelling alone misleads, because opposites look alike: `delete` and `undelete`, `set` and `get`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from raftkv.cli.framework.command import Command, Group
from raftkv.config.nearest import nearest

_DELETE: Final = "delete del remove rm rmdir erase destroy drop unset"
_LIST: Final = "list ls dir all"
_SHOW: Final = "get show read cat describe info inspect"
_CREATE: Final = "add create new make mk"
_UPDATE: Final = "set update edit change modify"

_SYNONYMS: Final[Mapping[str, Mapping[str, str]]] = {
    "": {
        "del": _DELETE,
        "get": "show read cat fetch range",
        "get --prefix --keys-only PREFIX": "all keys scan find search",
        "ls": "list dir tree children",
        "put": f"{_CREATE} {_UPDATE} write insert store",
        "txn": "transaction cas",
        "watch": "tail follow subscribe",
        "history": "log versions revisions",
        "undelete": "undo recover revert rollback",
        "serve": "server start run daemon",
        "status": "info check health ping",
        "du": "usage size df",
        "top": "stats traffic monitor",
        "member list": "members nodes peers",
        "lease": "expire",
        "lease timetolive": "ttl",
        "lease revoke": "unlock",
        "elect": "election campaign",
        "move-leader": "transfer-leader failover",
        "defrag": "defragment vacuum",
        "snapshot save": "export dump",
        "import": "migrate",
        "make-mirror": "mirror replicate",
        "user passwd": "password",
        "certs": "tls",
    },
    "alarm": {"list": f"{_LIST} {_SHOW} status", "disarm": f"{_DELETE} clear reset disable"},
    "auth": {"enable": "on start", "disable": "off stop", "status": _SHOW},
    "backup": {
        "run": f"{_CREATE} start save",
        "list": f"{_LIST} {_SHOW} status",
        "verify": "check validate test",
        "restore": "load recover",
    },
    "cluster": {
        "start": f"{_CREATE} up run init",
        "stop": f"{_DELETE} down shutdown",
        "status": f"{_LIST} {_SHOW} ps health",
        "pause": "suspend freeze",
        "resume": "unpause continue",
        "logs": "tail",
    },
    "doctor": {"disk": "fsync storage", "network": "ping latency"},
    "downgrade": {"validate": "check verify", "enable": "start", "cancel": "disable stop abort"},
    "endpoint": {"status": f"{_LIST} {_SHOW}", "health": "ping check"},
    "kv": {"get": f"{_LIST} {_SHOW}", "put": f"{_CREATE} {_UPDATE} write"},
    "lease": {
        "grant": _CREATE,
        "revoke": f"{_DELETE} release cancel expire",
        "timetolive": f"{_SHOW} ttl status",
        "list": _LIST,
        "keep-alive": "renew refresh extend",
    },
    "member": {
        "list": f"{_LIST} {_SHOW} status",
        "add": f"{_CREATE} join",
        "remove": f"{_DELETE} leave",
        "update": f"{_UPDATE} rename",
    },
    "quota": {"set": f"{_CREATE} {_UPDATE} put", "list": f"{_LIST} {_SHOW} status", "remove": f"{_DELETE} clear"},
    "role": {
        "add": _CREATE,
        "delete": _DELETE,
        "get": _SHOW,
        "list": _LIST,
        "grant-permission": "allow permit add-permission",
        "revoke-permission": "deny disallow remove-permission delete-permission",
    },
    "snapshot": {
        "save": f"{_CREATE} take backup dump export",
        "status": f"{_SHOW} verify check",
        "restore": "load import recover",
    },
    "user": {
        "add": _CREATE,
        "delete": _DELETE,
        "get": _SHOW,
        "list": _LIST,
        "passwd": "password set-password change-password",
        "grant-role": "assign add-role",
        "revoke-role": "unassign remove-role delete-role",
    },
}
"""Group, or "" for the top level -> what to suggest -> the words that other tools use for it."""

_CUTOFF: Final = 0.8
_NAME_CUTOFF: Final = 0.65
"""A looser match is enough for the name of a command that has the same first letter, which typos rarely change."""
_NEGATIONS: Final = ("un", "de", "dis")


def did_you_mean(word: str, commands: Sequence[Command | Group], group: str = "") -> str:
    """A hint for a word that names none of `commands`, or empty. `group`: the group that they belong to."""
    meanings = _meanings(commands, group)
    word = word.lower()
    completions = [each.name for each in commands if each.name.startswith(word)]
    if word not in meanings and word and completions:
        return _hint(completions)
    same_initial = [each.name for each in commands if each.name[0] == word[:1]]
    known = [each for each in meanings if len(each) > 2 or each == word]  # `arm` is not a typo for `rm`
    match = nearest(word, known, _CUTOFF) or nearest(word, same_initial, _NAME_CUTOFF)
    return _hint(meanings[match]) if match and word not in (each + match for each in _NEGATIONS) else ""


def _meanings(commands: Sequence[Command | Group], group: str) -> dict[str, list[str]]:
    """Word -> suggestions. A command's name takes precedence over a synonym, and that over a subcommand's name."""
    meanings: dict[str, list[str]] = {}
    for command in commands:
        for subcommand in command.commands if isinstance(command, Group) else ():
            meanings.setdefault(subcommand.name, []).append(f"{command.name} {subcommand.name}")
    names = {each.name: [each.name] for each in commands}
    for suggestion, words in _SYNONYMS.get(group, {}).items():
        if suggestion.split()[0] in names:  # etcdctl and etcdutl have fewer commands
            meanings |= {word: [suggestion] for word in words.split()}
    return meanings | names


def _hint(suggestions: Sequence[str]) -> str:
    return f"Did you mean {' or '.join(f'`{each}`' if ' ' in each else each for each in suggestions)}?"

"""Suggestions for unknown commands go by meaning."""

from __future__ import annotations

import pytest

from raftkv.cli.commands.tables import RAFTKV
from raftkv.cli.framework import suggestions
from raftkv.cli.framework.command import Group, find, flags_of
from raftkv.cli.framework.runner import dispatch
from raftkv.errors import StartError


def hint_for(line: str) -> str:
    with pytest.raises(StartError, match="unknown command") as raised:
        dispatch(RAFTKV, line.split())
    return raised.value.hint


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        *((word, "del") for word in ("delete", "DELETE", "delet", "deleet", "elete", "rm", "remove", "unset", "dle")),
        *((word, "`get --prefix --keys-only PREFIX`") for word in ("scan", "keys")),
        *((word, "ls") for word in ("list", "dir")),
        ("set k v", "put"),
        ("gte k", "get"),
        ("undelte", "undelete"),
        ("help delete", "del"),
        ("unlock", "`lease revoke`"),
        ("export", "`snapshot save`"),
        ("members", "`member list`"),
        ("users", "user"),
        ("snap", "snapshot"),
        ("start", "serve"),
        ("grant", "`lease grant`"),
        ("restore", "`snapshot restore` or `backup restore` or `statefulset restore`"),
        ("member delete", "remove"),
        ("member rename", "update"),
        ("member ls", "list"),
        ("user remove", "delete"),
        ("user create", "add"),
        ("role rm", "delete"),
        ("lease renew", "keep-alive"),
        ("lease ttl", "timetolive"),
        ("alarm clear", "disarm"),
        ("auth off", "disable"),
        ("downgrade disable", "cancel"),
        ("quota get", "list"),
        ("kv set", "put"),
        ("cluster unpause", "resume"),
        ("cluster sta", "start or status"),
        ("snapshot create", "save"),
    ],
)
def test_suggestion(line: str, meant: str) -> None:
    assert hint_for(line) == f"Did you mean {meant}?"


@pytest.mark.parametrize("line", ["member demote", "alarm arm", "uncompact", "user disable", "frobnicate", "é"])
def test_no_suggestion_is_better_than_an_opposite(line: str) -> None:
    assert "Did you mean" not in hint_for(line)


def test_only_commands_of_the_program_are_suggested() -> None:
    """As under the name etcdutl."""
    assert suggestions.did_you_mean("rm", [each for each in RAFTKV.listed if each.name == "snapshot"]) == ""


@pytest.mark.parametrize("group", suggestions._SYNONYMS)
def test_synonyms_are_unambiguous_and_name_real_commands(group: str) -> None:
    synonyms = suggestions._SYNONYMS[group]
    words = " ".join(synonyms.values()).split()
    assert len(words) == len(set(words))
    for suggestion in synonyms:
        name, *rest = f"{group} {suggestion}".split()
        command = find(name, RAFTKV.commands)
        if isinstance(command, Group) and rest:
            command = find(rest.pop(0), command.commands)
        assert command is not None, suggestion
        assert all(word.isupper() or word.removeprefix("--") in flags_of(command) for word in rest)

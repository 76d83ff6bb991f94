"""The tables of the verbs agree with the code, and with etcdctl."""

from __future__ import annotations

import importlib
import inspect
from collections.abc import Iterator

import pytest

from raftkv.cli.commands.tables import VERBS
from raftkv.cli.framework.command import Group, Verb, find_by_beginning, flags_of
from raftkv.cli.framework.help import usage
from raftkv.cli.main import COMMANDS, overview


def all_verbs() -> Iterator[tuple[str, Verb]]:
    for command in VERBS.values():
        verbs = command.verbs if isinstance(command, Group) else (command,)
        for verb in verbs:
            yield f"{command.name} {verb.name}" if isinstance(command, Group) else verb.name, verb


@pytest.mark.parametrize(("words", "verb"), list(all_verbs()), ids=lambda each: each if isinstance(each, str) else "")
def test_a_verb_can_run_and_explains_itself(words: str, verb: Verb) -> None:
    module, function = verb.run.split(":")
    run = getattr(importlib.import_module(f"raftkv.cli.commands.{module}"), function)
    assert list(inspect.signature(run).parameters) == ["session"]
    text = usage(verb, words)
    assert text.startswith(f"Usage: raftkv {words} ")
    assert all(f"--{flag.name}" in text for flag in verb.flags if not flag.is_hidden)
    table = flags_of(verb)
    shorts = [flag.short for flag in table.values() if flag.short]
    assert len(set(shorts)) == len(shorts)


def test_no_verb_hides_another_command() -> None:
    assert not set(VERBS) & set(COMMANDS)
    text = overview()
    assert all(name in text for name in (*VERBS, *COMMANDS))


def test_help_fits_a_narrow_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "60")
    for words, verb in all_verbs():
        lines = [line for line in usage(verb, words).splitlines() if not line.startswith(("Usage: ", "  "))]
        assert max(map(len, lines)) <= 60, words


@pytest.mark.parametrize(("short", "name"), [("wat", "watch"), ("mem", "member"), ("hist", "history"), ("de", None)])
def test_what_is_short_for_a_command_of_etcdctl_stays_so(short: str, name: str | None) -> None:
    found = find_by_beginning(short, VERBS.values())
    assert (found and found.name) == name

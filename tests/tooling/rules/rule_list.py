"""The rules of the etcd v3 contract, loaded from rules.toml, and a parser for rule ids and ranges in text."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, Final

RULES_FILE: Final = Path(__file__).parent / "rules.toml"

LATER, PARTLY, DIFFERS, NOT_APPLICABLE = "later", "partly", "differs", "not applicable"
STATUSES: Final = {
    LATER: "not implemented yet",
    PARTLY: "partly implemented",
    DIFFERS: "intentionally different",
    NOT_APPLICABLE: "not applicable to a server",
}
"""The valid statuses of an exception, and their labels."""


class RuleListError(Exception):
    """The list is inconsistent. The message names the id and the problem."""


@dataclass(frozen=True, slots=True)
class Rule:
    id: str
    statement: str
    status: str = ""
    """One of STATUSES, or empty if raftkv behaves like etcd."""
    reason: str = ""


@dataclass(frozen=True, slots=True)
class Section:
    number: str
    title: str
    rules: tuple[Rule, ...]


@dataclass(frozen=True)
class RuleList:
    sections: tuple[Section, ...]

    @cached_property
    def rules(self) -> Mapping[str, Rule]:
        """By id, in the order of the contract."""
        return {rule.id: rule for section in self.sections for rule in section.rules}

    @cached_property
    def _pattern(self) -> re.Pattern[str]:
        """An id, or two joined by `to`, dots or a dash. The second may omit its letters."""
        letters = "|".join(sorted({_letters(rule) for rule in self.rules}, key=len, reverse=True))
        return re.compile(
            rf"(?<![\w.])(?P<letters>{letters})-(?P<first>T?\d+)"
            rf"(?:(?:\s+to\s+|\.\.+|\s*[\u2013\u2026]\s*)(?:(?P=letters)-)?(?P<last>T?\d+))?(?![\w])(?!-\d)"
        )

    def named_in(self, text: str) -> frozenset[str]:
        """The ids of all rules that the text names, singly or in ranges. Unknown ids are ignored."""
        return frozenset(rule for found in self._pattern.finditer(text) for rule in self._expand(found))

    def unknown_in(self, text: str) -> frozenset[str]:
        """The ids in the text, including the ends of ranges, that match no rule."""
        found = self._pattern.finditer(text)
        return frozenset(rule for each in found for rule in _ends(each) if rule not in self.rules)

    def _expand(self, found: re.Match[str]) -> Iterator[str]:
        ends = _ends(found)
        if len(ends) == 1:
            yield from (rule for rule in ends if rule in self.rules)
            return
        low, high = (_number(rule) for rule in ends)
        for rule in self.rules:
            if _letters(rule) == found["letters"] and low <= _number(rule) <= high:
                yield rule


def load(path: Path = RULES_FILE) -> RuleList:
    """Raises RuleListError for a duplicate id, or for an exception to an unknown rule."""
    table = tomllib.loads(path.read_text())
    plain = RuleList(tuple(_plain_sections(table["section"])))
    count = sum(len(section.rules) for section in plain.sections)
    if count != len(plain.rules):
        raise RuleListError(f"{count - len(plain.rules)} ids appear in more than one section of {path.name}")
    exceptions = _exceptions(plain, table.get("exception", ()))
    sections = tuple(
        Section(
            section.number,
            section.title,
            tuple(Rule(rule.id, rule.statement, *exceptions.get(rule.id, ("", ""))) for rule in section.rules),
        )
        for section in plain.sections
    )
    return RuleList(sections)


def _plain_sections(table: Sequence[Mapping[str, Any]]) -> Iterator[Section]:
    for section in table:
        rules = tuple(Rule(rule, statement) for rule, statement in section["rules"].items())
        yield Section(section["number"], section["title"], rules)


def _exceptions(rules: RuleList, table: Sequence[Mapping[str, Any]]) -> dict[str, tuple[str, str]]:
    """Id -> (status, reason)."""
    found: dict[str, tuple[str, str]] = {}
    for exception in table:
        text, status, reason = ", ".join(exception["rules"]), exception["status"], exception["reason"]
        if status not in STATUSES:
            raise RuleListError(f"the exception of {text} has the status {status!r}; it may have {', '.join(STATUSES)}")
        if unknown := rules.unknown_in(text):
            raise RuleListError(f"an exception names unknown rules: {', '.join(sorted(unknown))}")
        for rule in rules.named_in(text):
            if rule in found:
                raise RuleListError(f"{rule} has two exceptions")
            found[rule] = status, reason
    return found


def _ends(found: re.Match[str]) -> list[str]:
    numbers = [found["first"]] if found["last"] is None else [found["first"], found["last"]]
    return [f"{found['letters']}-{number}" for number in numbers]


def _letters(rule: str) -> str:
    return rule.partition("-")[0]


def _number(rule: str) -> tuple[bool, int]:
    """Examples (T1, T2, ...) are counted on their own."""
    text = rule.partition("-")[2]
    return text.startswith("T"), int(text.removeprefix("T"))

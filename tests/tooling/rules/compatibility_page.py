"""Generates docs/reference/compatibility.md, and the evidence for it, from test results.

`python -m tests.tooling.rules.compatibility_page page RESULTS...` prints the page of differences and clients. `...
evidence RESULTS...` prints the verdict on each rule. RESULTS are files written by --compatibility-report. If a test
appears in several, the last one counts.
"""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Any, Final

from docs.generate.wrapping import wrap
from tests.differential.differ import known
from tests.support.etcd_tools import ETCDCTL_VERSIONS
from tests.tooling.rules import rule_list
from tests.tooling.rules.rule_list import DIFFERS, STATUSES, Rule, RuleList, Section
from tests.tooling.rules.rule_report import Record

_PAGE_HEAD: Final = """\
# Compatibility with etcd

<!-- Written by `make compatibility`; edit tests/tooling/rules/rules.toml and tests/differential/differ/known.py. -->

raftkv serves the client API of etcd 3.7: the same messages, error texts, flags and HTTP paths. `make compatibility`
tests each rule of the API, and writes the results to `build/compatibility.md`, with what older releases of etcd do
differently.
[etcd's own end-to-end tests](../internals/reliability.md#etcds-own-tests) run on raftkv too.
"""
_ETCDCTL: Final = (
    f"| etcdctl | {', '.join(ETCDCTL_VERSIONS)} | keys, transactions, watches, leases, locks, users and maintenance:"
    " `tests/differential/etcdctl` compares its output on raftkv and on etcd |"
)
_EVIDENCE_HEAD: Final = """\
# Evidence of compatibility

The rules of the etcd 3.7 API, with the tests that name each rule and their result. *Checked* means that these tests
passed; "all of" a file means that the file names the rule in its docstring. `pytest --rules=W-72` runs the tests
of one rule.
"""
_AREAS: Final = {
    "1": "Calls",
    "2": "Keys",
    "3": "Watch",
    "4": "Leases",
    "5": "Members",
    "6": "Maintenance",
    "7": "Users",
    "8": "Lock, Election",
    "9": "Errors",
    "10": "HTTP",
    "11": "Metrics",
    "12": "Settings",
    "13": "Replication",
    "14": "Kubernetes",
    "16": "Maintenance",
}
"""Contract section number -> its subject on the page."""
_FILES_SHOWN: Final = 3


class Verdict(Enum):
    """The value is the label in the summary."""

    CHECKED = "checked by passing tests"
    FAILS = "a test that names it fails"
    LATER = "not implemented yet"
    PARTLY = "partly implemented"
    DIFFERS = "intentionally different"
    NOT_APPLICABLE = "not applicable to a server"
    UNCHECKED = "no test that ran names it"


_BY_STATUS: Final = {
    rule_list.LATER: Verdict.LATER,
    rule_list.PARTLY: Verdict.PARTLY,
    rule_list.DIFFERS: Verdict.DIFFERS,
    rule_list.NOT_APPLICABLE: Verdict.NOT_APPLICABLE,
}


@dataclass(frozen=True, slots=True)
class Finding:
    """One rule and the results of its tests."""

    rule: Rule
    verdict: Verdict
    passed: Sequence[str]
    """Node ids."""
    failed: Sequence[str]
    waiting: Sequence[str]
    """Expected to fail until the feature is implemented."""
    whole_files: bool
    """The rule is named only in the module docstrings of the files in `passed`."""


def findings(rules: RuleList, tests: Mapping[str, Record]) -> Mapping[str, Finding]:
    """By rule id, in the order of the contract."""
    by_outcome: dict[str, dict[str, list[str]]] = {rule: {} for rule in rules.rules}
    files: dict[str, set[str]] = {}
    by_module: dict[str, set[str]] = {}
    for node_id, record in tests.items():
        files.setdefault(_file(node_id), set()).add(record["outcome"])
        for rule in record["rules"]:
            if rule in by_outcome:
                by_outcome[rule].setdefault(record["outcome"], []).append(node_id)
        for rule in record["module_rules"]:
            by_module.setdefault(rule, set()).add(_file(node_id))
    passing = {file for file, outcomes in files.items() if "passed" in outcomes and "failed" not in outcomes}
    return {
        rule.id: _finding(rule, by_outcome[rule.id], sorted(by_module.get(rule.id, set()) & passing))
        for rule in rules.rules.values()
    }


def _finding(rule: Rule, outcomes: Mapping[str, list[str]], whole_files: Sequence[str]) -> Finding:
    passed, failed, waiting = (outcomes.get(each, []) for each in ("passed", "failed", "xfailed"))
    by_file = not passed and bool(whole_files)
    passed = list(whole_files) if by_file else passed
    verdict = Verdict.CHECKED if passed else Verdict.UNCHECKED
    if rule.status and not (verdict is Verdict.CHECKED and rule.status == rule_list.NOT_APPLICABLE):
        verdict = _BY_STATUS[rule.status]
    elif waiting and not passed:
        verdict = Verdict.LATER
    if failed:
        verdict = Verdict.FAILS
    return Finding(rule, verdict, passed, failed, waiting, by_file)


# --- the page -------------------------------------------------------------------------------------------------------


def render_page(rules: RuleList, tests: Mapping[str, Record]) -> str:
    """For users: what differs, and which clients work."""
    return "\n".join(part for part in (_PAGE_HEAD, differences(rules), _clients(tests)) if part)


def differences(rules: RuleList) -> str:
    """The part of the page that does not depend on results."""
    tolerated, avoided = known_differences()
    rows = [*tolerated, *avoided]
    excepted = {rule.id for rule in rules.rules.values() if rule.status}
    every = [row for row in rows if not row.before and row.rule not in excepted]
    intentional = [(_area(ids[0], rules), reason) for (status, reason), ids in _exceptions(rules) if status == DIFFERS]
    intentional += [(_area(row.rule, rules), _sentence(row.reason)) for row in every]
    lines = ["## Differences from etcd 3.7"]
    for area in dict.fromkeys(_AREAS.values()):
        if items := [f"- {reason}" for each, reason in intentional if each == area]:
            lines += ["", f"### {area}", "", *map(wrap, items)]
    return "\n".join([*lines, ""])


def _older_releases(rules: RuleList) -> str:
    tolerated, avoided = known_differences()
    older = [
        (row.before, _area(row.rule, rules), _sentence(row.reason)) for row in (*tolerated, *avoided) if row.before
    ]
    order = {area: place for place, area in enumerate(_AREAS.values())}
    lines = [
        "## Older releases of etcd\n",
        "Where an older etcd differs from 3.7, and so from raftkv:\n",
        "| etcd before | Subject | Behaviour |",
        "|---|---|---|",
    ]
    for before, area, reason in sorted(older, key=lambda row: (row[0], order[row[1]])):
        lines.append(f"| {'.'.join(map(str, before))} | {area} | {_cell(reason)} |")
    return "\n".join([*lines, ""])


def _area(rule: str, rules: RuleList) -> str:
    """The subject of a rule id or a section number."""
    section = next((each.number for each in rules.sections for one in each.rules if one.id == rule), rule)
    return _AREAS[section.partition(".")[0]]


def _sentence(reason: str) -> str:
    return f"{reason[0].upper()}{reason[1:]}."


def render_evidence(rules: RuleList, tests: Mapping[str, Record]) -> str:
    """For developers: rule by rule, the tests that check it."""
    found = findings(rules, tests)
    parts = [
        _EVIDENCE_HEAD,
        _summary(found, tests),
        _not_as_etcd(rules, found),
        _older_releases(rules),
        "## Rule by rule\n",
        *(_section(section, found) for section in rules.sections),
    ]
    return "\n".join(part for part in parts if part)


def _summary(found: Mapping[str, Finding], tests: Mapping[str, Record]) -> str:
    naming = [record for record in tests.values() if record["rules"] or record["module_rules"]]
    outcomes = Counter(record["outcome"] for record in naming)
    verdicts = Counter(each.verdict for each in found.values())
    rows = [f"| {verdict.value} | {verdicts[verdict]} |" for verdict in Verdict if verdicts[verdict]]
    on_purpose = sum(1 for each in found.values() if each.verdict is Verdict.DIFFERS and each.passed)
    return "\n".join(
        [
            "## Summary\n",
            f"{len(found)} rules, and {len(naming)} tests that name them: {_outcomes(outcomes)}.\n",
            "| Rules | |",
            "|---|---:|",
            *rows,
            "",
            f"Tests also check {on_purpose} of the intentional differences.\n",
        ]
    )


def _outcomes(outcomes: Mapping[str, int]) -> str:
    words = {"passed": "passed", "failed": "failed", "xfailed": "expected to fail", "skipped": "skipped"}
    return ", ".join(f"{outcomes[each]} {words}" for each, words in words.items() if outcomes.get(each))


def _exceptions(rules: RuleList) -> list[tuple[tuple[str, str], list[str]]]:
    """((status, reason), ids of the rules), in the order of the contract."""
    groups: dict[tuple[str, str], list[str]] = {}
    for rule in rules.rules.values():
        if rule.status:
            groups.setdefault((rule.status, rule.reason), []).append(rule.id)
    return list(groups.items())


def _not_as_etcd(rules: RuleList, found: Mapping[str, Finding]) -> str:
    groups = _exceptions(rules)
    lines = ["## Differences from etcd\n"]
    order = {rule: place for place, rule in enumerate(rules.rules)}
    for status, title in STATUSES.items():
        if not any(each == status for (each, _why), _ids_ in groups):
            continue
        lines += [f"### {title[0].upper()}{title[1:]}\n", "| Rules | Why |", "|---|---|"]
        lines += [f"| {_ids(ids, order)} | {_cell(why)} |" for (each, why), ids in groups if each == status]
        lines.append("")
    unchecked = [each.rule for each in found.values() if each.verdict is Verdict.UNCHECKED]
    if unchecked:
        lines += ["### Not checked\n", "No test that ran names these.\n"]
        lines += [f"- {rule.id}: {rule.statement}" for rule in unchecked]
        lines.append("")
    return "\n".join(lines)


def _ids(ids: Sequence[str], order: Mapping[str, int]) -> str:
    """The ids, with three or more consecutive ones shown as a range."""
    runs: list[list[str]] = []
    for rule in ids:
        last = runs[-1][-1] if runs else ""
        if last and order[rule] == order[last] + 1 and rule.partition("-")[0] == last.partition("-")[0]:
            runs[-1].append(rule)
        else:
            runs.append([rule])
    return ", ".join(f"{run[0]} to {run[-1]}" if len(run) > 2 else ", ".join(run) for run in runs)


def _clients(tests: Mapping[str, Record]) -> str:
    """One row for each version of a client: what works, and what does not."""
    found: dict[tuple[str, str], dict[str, set[str]]] = {}
    for node_id, record in tests.items():
        for client in record["clients"]:
            words = client if isinstance(client, dict) else {"name": client}
            what = str(words.get("what", node_id.rpartition("::")[2]))
            note = f" ({words['note']})" if words.get("note") else ""
            by_outcome = found.setdefault((str(words.get("name", "")), str(words.get("version", ""))), {})
            by_outcome.setdefault(record["outcome"], set()).add(f"{what}{note}")
    if not found:
        return ""
    lines = ["## Clients\n", "| Client | Version | Works |", "|---|---|---|", _ETCDCTL]
    first_with: dict[str, str] = {}
    for (name, version), outcomes in sorted(found.items()):
        works = "; ".join(sorted(outcomes.pop("passed", ())))
        if works and first_with.setdefault(works, name) != name:
            works = f"the same as {first_with[works]}"
        rest = "; ".join(f"{outcome}: {what}" for outcome, whats in sorted(outcomes.items()) for what in sorted(whats))
        note = f". **Fails or not tested:** {rest}" if rest else ""
        lines.append(f"| {name} | {version} | {_cell(works + note)} |")
    return "\n".join([*lines, ""])


def known_differences() -> tuple[Sequence[Any], Sequence[Any]]:
    """The differences that the differential tester tolerates, and the operations that it skips."""
    return known.TABLE, known.AVOIDED


def _section(section: Section, found: Mapping[str, Finding]) -> str:
    lines = [
        f"### {section.number} {section.title}\n",
        "| Rule | Statement | Checked by | Result |",
        "|---|---|---|---|",
    ]
    for rule in section.rules:
        finding = found[rule.id]
        lines.append(f"| {rule.id} | {_cell(rule.statement)} | {_checked_by(finding)} | {_cell(_result(finding))} |")
    return "\n".join([*lines, ""])


def _checked_by(finding: Finding) -> str:
    counts = Counter(_file(node_id) for node_id in finding.passed)
    if not counts:
        return ""
    files = [file for file, _count in sorted(counts.items(), key=lambda each: (-each[1], each[0]))]
    links = ", ".join(f"[{Path(file).stem}]({_link(file)})" for file in files[:_FILES_SHOWN])
    more = f" and {len(files) - _FILES_SHOWN} more" if len(files) > _FILES_SHOWN else ""
    count = "all of" if finding.whole_files else f"{len(finding.passed)}:"
    return f"{count} {links}{more}"


def _result(finding: Finding) -> str:
    rule, verdict = finding.rule, finding.verdict
    if verdict is Verdict.FAILS:
        files = ", ".join(sorted({_file(node_id) for node_id in finding.failed}))
        return f"**fails**: {len(finding.failed)} in {files}"
    if verdict is Verdict.CHECKED:
        return f"checked; {len(finding.waiting)} expected to fail" if finding.waiting else "checked"
    if verdict is Verdict.UNCHECKED:
        return "no test names it"
    return f"{verdict.value}: {rule.reason}" if rule.reason else verdict.value


def _file(node_id: str) -> str:
    return node_id.partition("::")[0]


def _link(file: str) -> str:
    return f"../{file}"


def _cell(text: str) -> str:
    return text.replace("|", "\\|").replace("\n", " ")


# --- from results ---------------------------------------------------------------------------------------------------


def read(paths: Iterable[Path]) -> dict[str, Record]:
    """Node id -> record. Raises OSError, or ValueError if a file does not contain results for raftkv."""
    tests: dict[str, Record] = {}
    for path in paths:
        results: Any = json.loads(path.read_text())
        if results["subject"] != "raftkv":
            raise ValueError(f"{path} is about {results['subject']}; the page is about raftkv")
        tests.update(results["tests"])
    return tests


def main(arguments: Sequence[str]) -> int:
    forms = {"page": render_page, "evidence": render_evidence}
    if len(arguments) < 2 or arguments[0] not in forms:
        print("usage: python -m tests.tooling.rules.compatibility_page page|evidence RESULTS...", file=sys.stderr)
        return 2
    try:
        tests = read(Path(each) for each in arguments[1:])
    except (OSError, ValueError, KeyError) as error:
        print(f"cannot read the results, so nothing is written: {error}", file=sys.stderr)
        return 1
    sys.stdout.write(forms[arguments[0]](rule_list.load(), tests))
    return 0


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))

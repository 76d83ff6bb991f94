"""The results of a campaign: one record per trial, their totals, and the table in the docs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

from chaos.faults.corruption import Kind
from chaos.faults.disk import Damage, Moment, Part
from chaos.report import record

BEGIN: Final = "<!-- recorded, corruption: begin; `python -m chaos.campaign --write` replaces its subject's column -->"
COLUMNS: Final = ("raftkv", "etcd")


class Outcome(StrEnum):
    """From worst to best. A trial has the worst outcome that applies."""

    LOST_WRITE = "acknowledged write lost"
    WRONG_RESPONSE = "wrong response"
    UNNOTICED = "left corrupt"
    OPERATOR = "needed an operator"
    REPAIRED = "repaired by itself"
    HARMLESS = "harmless"


@dataclass(slots=True)
class Result:
    number: int
    moment: Moment
    is_leader: bool
    member: str = ""
    damage: Damage | None = None
    outcome: Outcome = Outcome.HARMLESS
    evidence: str = ""
    exits: int = 0
    """How often the member's process ended by itself."""
    signals: int = 0
    """How many of those exits a signal caused."""
    alarm: bool = False
    blocked: bool = False
    """The other members stopped accepting writes."""
    writes: int = 0
    failed_writes: int = 0

    @property
    def passed(self) -> bool:
        return self.outcome in (Outcome.REPAIRED, Outcome.HARMLESS)

    def record(self, outcome: Outcome, evidence: str) -> None:
        """Keeps the worse outcome."""
        if list(Outcome).index(outcome) < list(Outcome).index(self.outcome):
            self.outcome, self.evidence = outcome, evidence

    def as_json(self) -> dict[str, Any]:
        return asdict(self) | {"damage": self.damage and self.damage._asdict()}

    def __str__(self) -> str:
        role = "leader" if self.is_leader else "follower"
        text = f"{self.number}: {self.member} ({role}), {self.damage or 'no corruption'}, {self.moment}: {self.outcome}"
        return text if self.passed else f"{text}: {self.evidence!a}"


def totals(results: Sequence[Result]) -> dict[str, int]:
    """The rows of the table. Those of the outcomes add up to the number of trials."""

    def having(outcome: Outcome) -> list[Result]:
        return [each for each in results if each.outcome is outcome]

    harmless_in_use = sum(each.damage is not None and each.damage.in_use for each in having(Outcome.HARMLESS))
    return {
        "trials": len(results),
        **{outcome.value: len(having(outcome)) for outcome in Outcome if outcome is not Outcome.HARMLESS},
        "harmless, in a sector in use": harmless_in_use,
        "harmless, in zeros or a free page": len(having(Outcome.HARMLESS)) - harmless_in_use,
        "trials with a wrong response, then an alarm or exit": sum(
            each.alarm or each.exits > 0 for each in having(Outcome.WRONG_RESPONSE)
        ),
        "trials with a crash by a signal": sum(each.signals > 0 for each in results),
        "trials with another exit": sum(each.exits > each.signals for each in results),
        "trials that blocked writes on the other members": sum(each.blocked for each in results),
        "writes acknowledged by the other members": sum(each.writes for each in results),
        "attempts to write that failed there": sum(each.failed_writes for each in results),
    }


def table(results: Sequence[Result]) -> str:
    """The totals, and the outcomes by kind, file, moment and role."""
    groups = {
        **{kind.value: [each for each in results if each.damage and each.damage.kind is kind] for kind in Kind},
        **{part.value: [each for each in results if each.damage and each.damage.part is part] for part in Part},
        **{moment.value: [each for each in results if each.moment is moment] for moment in Moment},
        "leader": [each for each in results if each.is_leader],
        "follower": [each for each in results if not each.is_leader],
    }
    lines = [f"{label:52}{count:8,}" for label, count in totals(results).items()]
    lines += ["", f"{'corruption':20}" + "  ".join(Outcome)]
    for label, group in groups.items():
        counts = (f"{sum(each.outcome is outcome for each in group):{len(outcome)}}" for outcome in Outcome)
        lines.append(f"{label:20}" + "  ".join(counts))
    return "\n".join(lines)


def write_column(page: Path, subject: str, cells: Mapping[str, str]) -> None:
    """Replaces one column of the table between the markers. Raises CannotRunError if they are missing."""
    before, after = record.split(page, BEGIN)
    old = page.read_text(encoding="utf-8").removeprefix(before).removesuffix(after)
    parsed = [[cell.strip() for cell in line.split("|")[1:-1]] for line in old.splitlines()]
    rows = {row[0]: dict(zip(COLUMNS, row[1:], strict=False)) for row in parsed if row}
    lines = [f"| | {' | '.join(COLUMNS)} |", "|---|--:|--:|"]
    for label, cell in cells.items():
        row = rows.get(label, {}) | {subject: cell}
        lines.append(f"| {label} | {' | '.join(row.get(column, '') for column in COLUMNS)} |")
    page.write_text("\n".join((before, *lines, after)), encoding="utf-8")

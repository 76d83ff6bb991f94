"""The report of a run as a self-contained HTML page: a timeline, and the verdict of each rule.

Every text that comes from a run is escaped. `chart` draws the timeline.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from html import escape
from typing import Final

from chaos.checkers.verdict import Result, Verdict
from chaos.report.chart import timeline
from chaos.report.results import Report
from chaos.report.text import soak_tables

_STYLE: Final = """\
:root { color-scheme: light dark; --ink: #1c1f24; --dim: #626b78; --paper: #fff; --card: #f4f5f7; --line: #d9dde3;
  --good: #1a7f37; --bad: #c62a2f; --unsure: #9a6700; --fault: #c2410c; --work: #6d4bc3; --calls: #2f6fde; }
@media (prefers-color-scheme: dark) { :root { --ink: #e5e8ec; --dim: #9aa4b2; --paper: #14171b; --card: #1e2329;
  --line: #343b45; --good: #57c773; --bad: #ff7b72; --unsure: #e0b341; --fault: #f59352; --work: #a98bf0;
  --calls: #6ea0ff; } }
* { box-sizing: border-box; }
body { margin: 0 auto; max-width: 76rem; padding: 1rem; background: var(--paper); color: var(--ink);
  font: 1rem/1.5 system-ui, sans-serif; overflow-wrap: anywhere; }
h1 { font-size: 1.5rem; margin: .3rem 0; } h2 { font-size: 1.15rem; margin: 2rem 0 .5rem; }
p { margin: .3rem 0; } .dim { color: var(--dim); }
.passed { color: var(--good); } .FAILED { color: var(--bad); } .UNDECIDED { color: var(--unsure); }
.facts { display: grid; grid-template-columns: repeat(auto-fit, minmax(9rem, 1fr)); gap: .6rem; margin: 1rem 0; }
.facts div { background: var(--card); border-radius: .5rem; padding: .5rem .75rem; }
.facts b { display: block; font-size: 1.15rem; }
.rule { border-top: 1px solid var(--line); padding: .55rem 0; display: grid; gap: 0 .75rem;
  grid-template-columns: 6.5rem 1fr; }
.rule b { font-weight: 600; }
pre { background: var(--card); border-radius: .5rem; padding: .75rem; overflow-x: auto; font-size: .8rem;
  grid-column: 1 / -1; overflow-wrap: normal; }
.wide { overflow-x: auto; } table { border-collapse: collapse; font-size: .875rem; }
th, td { text-align: left; padding: .25rem .75rem .25rem 0; border-bottom: 1px solid var(--line); vertical-align: top; }
td.n, th.n { text-align: right; white-space: nowrap; }
summary { cursor: pointer; padding: .4rem 0; }
svg { display: block; width: 100%; height: auto; min-width: 40rem; } svg text { fill: var(--dim); font-size: 11px; }
"""


def html(report: Report, command: str) -> str:
    result = Result.PASSED if report.passed else Result.FAILED
    if report.interrupted and not any(each.result is Result.FAILED for each in report.verdicts):
        result = Result.UNDECIDED
    title = f"{report.subject} {report.version} under faults: {_word(report, result)}"
    listed = "The last" if report.forgotten else "All"
    return "\n".join(
        (
            "<!doctype html>",
            '<html lang="en"><head><meta charset="utf-8">',
            '<meta name="viewport" content="width=device-width, initial-scale=1">',
            f"<title>{escape(title)}</title>",
            f"<style>\n{_STYLE}</style></head><body>",
            f'<h1>{escape(report.subject)} under faults: <span class="{result}">{_word(report, result)}</span></h1>',
            f'<p class="dim">{escape(report.version)}, {escape(report.started)}</p>',
            _facts(report),
            *(_rule(each) for each in report.verdicts if each.result is not Result.PASSED),
            "<h2>Timeline</h2>",
            f'<div class="wide">{timeline(report)}</div>',
            "<h2>Rules that held</h2>",
            *(_rule(each) for each in report.verdicts if each.result is Result.PASSED),
            "<h2>Calls</h2>",
            _table(
                ("workload", "ok", "failed", "unknown"),
                [(name, *(f"{count:,}" for count in counts)) for name, counts in report.counts.items()],
                {1, 2, 3},
            ),
            *(
                f"<h2>{each.title.capitalize()}</h2>{_table(each.head, each.rows, each.numbers)}"
                for each in soak_tables(report)
            ),
            f"<details><summary>{listed} {len(report.timeline):,} faults and operations</summary>",
            _faults(report),
            "</details>",
            "<h2>Reproduce</h2>",
            f"<pre>{escape(command)}</pre>",
            "</body></html>\n",
        )
    )


def _word(report: Report, result: Result) -> str:
    if report.interrupted and result is not Result.FAILED:
        return "interrupted"
    return "passed" if result is Result.PASSED else "failed"


def _facts(report: Report) -> str:
    calls = sum(sum(counts) for counts in report.counts.values())
    facts = (
        (f"{report.members}", "members"),
        (duration(report.took_s), f"in {report.rounds} {'round' if report.rounds == 1 else 'rounds'}"),
        (f"{report.injected:,}", "faults and operations"),
        (f"{calls:,}", "calls"),
        (f"{report.seed}", "seed"),
        (duration(report.waited_s), "waiting for a CPU"),
    )
    cells = "".join(f"<div><b>{escape(value)}</b>{escape(name)}</div>" for value, name in facts)
    return f'<div class="facts">{cells}</div><p class="dim">{escape(report.security)}</p>'


def duration(seconds: float) -> str:
    if seconds < 120:
        return f"{seconds:.0f} s"
    if seconds < 2 * 3600:
        return f"{seconds / 60:.0f} min"
    return f"{seconds / 3600:.1f} h"


def _rule(each: Verdict) -> str:
    evidence = f"<pre>{escape(chr(10).join(each.evidence))}</pre>" if each.evidence else ""
    return (
        f'<div class="rule"><b class="{each.result}">{each.result}</b><div>{escape(each.law)}'
        f'<div class="dim">{escape(each.workload)}: {escape(each.checked)}</div></div>{evidence}</div>'
    )


def _faults(report: Report) -> str:
    rows = [
        (
            f"{each.at_s:.1f}",
            f"{each.until_s - each.at_s:.1f}" if each.until_s else "-",
            each.fault,
            f"{', '.join(each.on)} ({each.target})",
            each.detail,
        )
        for each in report.timeline
    ]
    return _table(("start (s)", "duration (s)", "fault", "members", "details"), rows, {0, 1})


def _table(head: tuple[str, ...], rows: Sequence[tuple[str, ...]], numbers: Collection[int]) -> str:
    def line(cells: tuple[str, ...], tag: str) -> str:
        classes = (' class="n"' if column in numbers else "" for column in range(len(cells)))
        return "".join(f"<{tag}{kind}>{escape(cell)}</{tag}>" for kind, cell in zip(classes, cells, strict=True))

    body = "".join(f"<tr>{line(row, 'td')}</tr>" for row in rows)
    return f'<div class="wide"><table><tr>{line(head, "th")}</tr>{body}</table></div>'

"""The first examples of docs/guide/migration.md, run word for word with other addresses."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from typing import Final

from raftkv.client import Client, Op
from tests.e2e.migrate.support import content
from tests.support.cli import raftkv_script
from tests.support.manual import blocks, examples, section
from tests.support.processes import clean_environment
from tests.support.terminal import on_terminal

PAGE: Final = "docs/guide/migration.md"


def _comparable(text: str) -> str:
    """Numbers differ from run to run, and a terminal folds lines."""
    return re.sub(r"\s+", " ", re.sub(r"\d[\d,.]*", "N", text)).strip()


def test_examples(source: Client, target: Client, tmp_path: Path) -> None:
    for start in range(0, 1000, 100):
        source.txn().then(*(Op.put(f"k{number}", "x") for number in range(start, start + 100))).commit()
    goal = target.delete("k").header.revision + 100
    while source.put("k0", "x").revision <= goal:
        pass  # the page shows a source with more history
    raftkv_script(tmp_path)
    environ = clean_environment()
    environ["PATH"] = f"{tmp_path}:{environ['PATH']}"
    addresses = {
        "10.0.0.1:2379": source.endpoints[0].removeprefix("http://"),
        "10.0.1.1:2379": target.endpoints[0].removeprefix("http://"),
    }
    steps = section(PAGE, "While it runs")
    compared = blocks("console", steps)[-1]

    [(command, output)] = examples(steps)
    seen = on_terminal(("bash", "-c", _here(command, addresses)), "\n", columns=300, environ=environ)
    assert seen.code == 0, seen.text
    shown = _comparable(seen.plain)
    for line in (output + compared).splitlines():
        assert _comparable(_here(line, addresses)) in shown, line
    assert content(target) == content(source)

    target.delete(prefix="")
    [(command, output)] = examples(section(PAGE, "In scripts"))
    done = subprocess.run(
        ("bash", "-c", _here(command, addresses)), stdout=subprocess.PIPE, text=True, env=environ, check=True
    )
    assert _comparable(done.stdout) == _comparable(output)


def _here(text: str, addresses: dict[str, str]) -> str:
    for written, real in addresses.items():
        text = text.replace(written, real)
    return text

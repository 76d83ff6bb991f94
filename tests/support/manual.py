"""Reads the examples of the manual, so that tests run them as they are printed."""

import re
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[2]
_BLOCK = re.compile(r"^( *)```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
_COMMAND = re.compile(r"((?:.*\\\n)*.*)\n((?s:.*))")
"""Its lines are joined by backslashes, and its output follows."""


class Example(NamedTuple):
    command: str
    output: str

    def shows(self, printed, varying=None):
        """Whether `printed` is the output on the page, where `...` stands for any text and spacing does not count.

        `varying` is a pattern for what differs between runs, such as ids and durations.
        """

        def comparable(text):
            return " ".join((re.sub(varying, "?", text) if varying else text).split())

        pattern = ".*".join(re.escape(comparable(part)) for part in self.output.split("..."))
        return re.fullmatch(pattern, comparable(printed)) is not None


def section(page, heading=None):
    """Returns a page of the repository, or its text from a heading to the next one."""
    text = (ROOT / page).read_text()
    if heading is None:
        return text
    found = re.search(rf"^#+ {re.escape(heading)}\n(.*?)(?=^##|\Z)", text, re.MULTILINE | re.DOTALL)
    assert found, f"{page} has no heading {heading!r}"
    return found[1]


def blocks(language, text):
    """Returns the code blocks of a language, without the indentation that they have in a list."""
    return [re.sub(f"(?m)^{indent}", "", code) for indent, kind, code in _BLOCK.findall(text) if kind == language]


def examples(text):
    """Returns the commands in the console blocks of a text, each with its output."""
    steps = [step for block in blocks("console", text) for step in re.split(r"(?m)^\$ ", block)[1:]]
    assert steps, "the text shows no command"
    return [Example(*_COMMAND.fullmatch(step).groups()) for step in steps]

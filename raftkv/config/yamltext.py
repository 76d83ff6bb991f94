"""Parses the bytes of a YAML file into nodes.

Accepts what Go's YAML library does: UTF-8, UTF-16 with a byte-order mark, and tabs between tokens. Errors have a line
number and, for common mistakes, the correction.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

import yaml

from raftkv.errors import ConfigError

NULL: Final = "tag:yaml.org,2002:null"
_ENCODINGS: Final = "Save the file as UTF-8. UTF-32, and UTF-16 without a byte-order mark, cannot be read."
_VARIABLE: Final = re.compile(r"(?:export\s+)?ETCD_[A-Z0-9_]+=")
_NO_SPACE: Final = re.compile(r"\s*(?P<key>[a-z][a-z0-9-]*):(?!//)(?P<value>\S.*)")


class _Loader(yaml.SafeLoader):
    """Treats a tab between tokens as a space, as YAML demands and PyYAML does not. Indenting with tabs is an error."""

    def __init__(self, path: Path, raw: bytes) -> None:
        self._path = path
        super().__init__(raw)

    def check_printable(self, data: str) -> None:
        """PyYAML's own error has no line number."""
        if found := self.NON_PRINTABLE.search(data):
            problem = f"it contains the character U+{ord(found[0]):04X}"
            hint = _ENCODINGS if found[0] == "\0" else "Delete that character, which most editors do not show."
            raise _not_yaml(self._path, data.count("\n", 0, found.start()) + 1, problem, hint)

    def scan_to_next_token(self) -> None:
        super().scan_to_next_token()
        while self.peek() == "\t" and not self._indents():
            self.forward()
            super().scan_to_next_token()

    def _indents(self) -> bool:
        before = self.buffer[self.pointer - self.column : self.pointer]
        after = self.buffer[self.pointer :].lstrip(" \t")
        return not before.strip() and after[0] not in "#\r\n\0"


def compose(path: Path, raw: bytes) -> yaml.MappingNode | None:
    """The map of settings; None for an empty file. Raises ConfigError."""
    try:
        loader = _Loader(path, raw)
    except yaml.reader.ReaderError as why:
        line = raw.count(b"\n", 0, why.position) + 1
        raise _not_yaml(path, line, f"it is not {why.encoding.upper()}", _ENCODINGS) from None
    text = loader.buffer.strip("\ufeff\0")  # PyYAML keeps the byte-order mark, and marks the end
    try:
        root = loader.get_single_node()
    except RecursionError:
        raise ConfigError(f"--config-file {path} is not YAML: it is nested too deeply") from None
    except yaml.MarkedYAMLError as why:
        # The scanner detects a missing quote or colon only lines later. A parser's context may be the whole file.
        begins_there = isinstance(why, yaml.scanner.ScannerError) and why.context_mark is not None
        mark = why.context_mark if begins_there else why.problem_mark or why.context_mark
        line = 1 if mark is None else mark.line + 1
        problem = " ".join(part for part in (why.context, why.problem) if part)
        raise _not_yaml(path, line, problem, _mistake(text)) from None
    if root is None or root.tag == NULL:
        return None
    if not isinstance(root, yaml.MappingNode):
        hint = _mistake(text) or "Write lines of the form name: value."
        raise ConfigError(f"--config-file {path} is not a map of settings", hint)
    return root


def _not_yaml(path: Path, line: int, problem: str, hint: str) -> ConfigError:
    return ConfigError(f"--config-file {path} line {line} is not YAML: {problem}", hint)


def _mistake(text: str) -> str:
    """A hint for the first common mistake in a file that is not a map of settings, or empty."""
    for number, line in enumerate(text.splitlines(), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        if _VARIABLE.match(line):
            return (
                "This is a file of environment variables: pass it to systemd as EnvironmentFile=, "
                "or to Docker as --env-file."
            )
        if "\t" in line[: len(line) - len(line.lstrip())]:
            return f"Line {number} starts with a tab: indent with spaces."
        if "\u00a0" in line:
            return f"Line {number} has a no-break space, which YAML treats as a letter: replace it with a space."
        if line.startswith("```"):
            return f"Line {number} is a Markdown code fence: delete it."
        if "{{" in line:
            return f"Line {number} is part of a template: render it first."
        if (match := _NO_SPACE.fullmatch(line)) is not None:
            return f"Line {number} needs a space after the colon: write {match['key']}: {match['value']}"
    return ""

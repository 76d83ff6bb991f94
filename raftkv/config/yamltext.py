"""Parses the bytes of a YAML file into nodes.

Accepts any Unicode encoding, and tabs where Go's YAML library accepts them. Errors have a line number and, for common
mistakes, the correction.
"""

from __future__ import annotations

import codecs
import re
from pathlib import Path
from typing import Final

import yaml

from raftkv.errors import ConfigError

_BOMS: Final = (  # longest first: the UTF-32 BOM starts with the UTF-16 BOM
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
    (codecs.BOM_UTF8, "utf-8-sig"),
)

_VARIABLE: Final = re.compile(r"(?:export\s+)?ETCD_[A-Z0-9_]+=")
_NO_SPACE: Final = re.compile(r"\s*(?P<key>[a-z][a-z0-9-]*):(?!//)(?P<value>\S.*)")


class _Loader(yaml.SafeLoader):
    """Treats a tab between tokens as a space, as YAML demands and PyYAML does not. Indenting with tabs is an error."""

    def scan_to_next_token(self) -> None:
        super().scan_to_next_token()
        while self.peek() == "\t" and not self._indents():
            self.forward()
            super().scan_to_next_token()

    def _indents(self) -> bool:
        before = self.buffer[self.pointer - self.column : self.pointer]
        after = self.buffer[self.pointer :].lstrip(" \t")
        return not before.strip() and after[0] not in "#\r\n\0"


def compose(path: Path, raw: bytes) -> yaml.Node | None:
    """The root node; None for an empty file. Raises ConfigError."""
    text = _decode(path, raw)
    try:
        return yaml.compose(text, Loader=_Loader)
    except RecursionError:
        raise ConfigError(f"--config-file {path} is not YAML: it is nested too deeply") from None
    except yaml.reader.ReaderError as why:
        line = text.count("\n", 0, why.position) + 1
        raise ConfigError(
            f"--config-file {path} line {line} is not YAML: it contains the character U+{ord(text[why.position]):04X}",
            "Delete that character, which most editors do not show.",
        ) from None
    except yaml.MarkedYAMLError as why:
        # The scanner detects a missing quote or colon only lines later. A parser's context may be the whole file.
        begins_there = isinstance(why, yaml.scanner.ScannerError) and why.context_mark is not None
        mark = why.context_mark if begins_there else why.problem_mark or why.context_mark
        line = 1 if mark is None else mark.line + 1
        problem = " ".join(part for part in (why.context, why.problem) if part)
        raise ConfigError(f"--config-file {path} line {line} is not YAML: {problem}", mistake(text)) from None


def _decode(path: Path, raw: bytes) -> str:
    encoding = next((name for mark, name in _BOMS if raw.startswith(mark)), None) or _guess(raw)
    try:
        return raw.decode(encoding)
    except UnicodeDecodeError as why:
        line = raw.count(b"\n", 0, why.start) + 1
        raise ConfigError(
            f"--config-file {path} line {line} is not YAML: it is not {encoding.removesuffix('-sig').upper()}",
            "Save the file as UTF-8.",
        ) from None


def _guess(raw: bytes) -> str:
    """For a file without a byte-order mark. It starts with an ASCII character, so the zero bytes show the encoding."""
    if raw[1:2] == b"\0" and raw[:1] != b"\0":
        return "utf-32-le" if raw[2:4] == b"\0\0" else "utf-16-le"
    if raw[:1] == b"\0" and len(raw) > 1:
        return "utf-32-be" if raw[1:2] == b"\0" else "utf-16-be"
    return "utf-8"


def mistake(text: str) -> str:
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

"""Writes to stdout in the selected format, and escapes what goes to a terminal."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable
from enum import Enum
from typing import TYPE_CHECKING, Any, Final

from raftkv.cli.output.gotext import hex_bytes
from raftkv.cli.output.stdio import write_stderr
from raftkv.display.escape import visible, visible_json, visible_line, visible_name

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from raftkv.client import Event, KeyValue
    from raftkv.pb import kv_pb2, rpc_pb2


class Format(Enum):
    PRETTY = "pretty"
    """Tables and colours. The default on a terminal."""
    SIMPLE = "simple"
    """etcdctl's plain output. The default in a pipe."""
    NATIVE_JSON = "native-json"
    """-o json"""
    JSON = "json"
    """This and the following are values of -w."""
    FIELDS = "fields"
    TABLE = "table"
    PROTOBUF = "protobuf"


class Output:
    def __init__(self, form: Format, is_hex: bool) -> None:
        self.form: Final = form
        self.is_hex: Final = is_hex
        self.shows_values_only = False
        self._is_terminal: Final = sys.stdout.isatty()
        self._has_colours: Final = not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"

    @property
    def is_pretty(self) -> bool:
        return self.form is Format.PRETTY

    def response(self, message: Message, simple: Callable[[], None], pretty: Callable[[], None] | None = None) -> None:
        """Print a response in the selected format."""
        if self.is_pretty:
            (pretty or simple)()
        elif self.form is Format.SIMPLE:
            simple()
        else:
            self.message(message)

    def result(self, message: Message, text: bytes | str) -> None:
        """Print a response whose plain form is one line."""
        self.response(message, lambda: self.line(text))

    def confirm(self, message: Message, text: str) -> None:
        """Print a confirmation. etcdctl prints the same text in every format."""
        if self.form is Format.NATIVE_JSON:
            self.message(message)
        else:
            self.line(text)

    def note(self, text: str) -> None:
        """A remark on stderr, only in the terminal format."""
        if self.is_pretty:
            write_stderr(f"{text}\n")

    def message(self, message: Message) -> None:
        """Print a response in the selected format, which is neither of the plain ones."""
        if self.form is Format.PROTOBUF:
            encoded = message.SerializeToString()
            self._write(visible(encoded).encode() if self._is_terminal else encoded)
        elif self.form is Format.FIELDS:
            from raftkv.cli.output.fields import lines_of

            self.lines(lines_of(message, self.is_hex))
        elif self.form is Format.NATIVE_JSON:
            from raftkv.cli.output.native_json import of_response

            self.json(of_response(message))
        else:
            from raftkv.cli.output.gojson import of_message as etcdctl_object

            self.json(etcdctl_object(message))

    def json(self, value: Any) -> None:
        from raftkv.cli.output.gojson import as_line

        text = as_line(value)
        self.line(visible_json(text) if self._is_terminal or self.form is Format.NATIVE_JSON else text)

    def line(self, text: bytes | str = b"") -> None:
        """On a terminal it stays one line, so that a name cannot forge another."""
        self.text("\t".join(map(visible_line, visible(text).split("\t"))) if self._is_terminal else text)

    def text(self, text: bytes | str) -> None:
        """Any number of lines. Bytes are written to a pipe unchanged."""
        if self._is_terminal:
            text = visible(text)
        self._write((text.encode(errors="surrogateescape") if isinstance(text, str) else text) + b"\n")

    def lines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.line(line)

    def key(self, key: bytes) -> None:
        self.line(visible_name(self.data(key)) if self.is_pretty else self.data(key))

    def kv(self, kv: kv_pb2.KeyValue | KeyValue) -> None:
        """A key and its value in two lines."""
        if not self.shows_values_only:
            self.key(kv.key)
        self.text(self.data(kv.value))

    def kvs(self, kvs: Iterable[kv_pb2.KeyValue]) -> None:
        for kv in kvs:
            self.kv(kv)

    def put(self, response: rpc_pb2.PutResponse) -> None:
        self.line("OK")
        if response.HasField("prev_kv"):
            self.kv(response.prev_kv)

    def deletion(self, response: rpc_pb2.DeleteRangeResponse) -> None:
        self.line(str(response.deleted))
        self.kvs(response.prev_kvs)

    def change(self, event: Event) -> None:
        """One line for a terminal: revision, event type, key and value."""
        is_put = event.kind == "put"
        kind = self._painted("PUT   ", "32") if is_put else self._painted("DELETE", "31")
        key = visible_name(self.data(event.kv.key))
        words = [self._painted(str(event.kv.mod_revision), "2"), kind, self._painted(key, "1")]
        if is_put:
            words.append(self._shown(event.kv.value))
        if event.previous is not None:
            words.append(self._painted(f"(was {self._shown(event.previous.value)})", "2"))
        self._write("  ".join(words).encode(errors="replace") + b"\n")

    def _shown(self, data: bytes) -> str:
        return visible_line(self.data(data))

    def _painted(self, text: str, code: str) -> str:
        return f"\x1b[{code}m{text}\x1b[0m" if self._has_colours else text

    def data(self, data: bytes) -> bytes:
        return hex_bytes(data).encode() if self.is_hex else data

    def flush(self) -> None:
        sys.stdout.buffer.flush()

    def _write(self, data: bytes) -> None:
        sys.stdout.buffer.write(data)
        if self._is_terminal:
            self.flush()  # someone is waiting for it, and it must keep its place among the lines on stderr

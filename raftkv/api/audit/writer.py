"""The process that writes the audit log. `recorder` starts it, and it exits when the member does."""

from __future__ import annotations

import asyncio
import base64
import json
import signal
import socket
import sys
from collections.abc import Callable
from datetime import UTC, datetime
from json.encoder import encode_basestring as encode_text
from time import monotonic, time
from typing import TYPE_CHECKING, Any, Final

from raftkv.api.audit.rejections import SUMMARY_INTERVAL_S, Rejections, Source
from raftkv.config.model import LogRotation
from raftkv.display.escape import visible_json
from raftkv.observability.logging.files import RotatingFile
from raftkv.observability.logging.output import LogOutput, StreamOutput
from raftkv.pb.responses import revision_of
from raftkv.rpc.codes import Code
from raftkv.system.child_link import LOST, RECORDS, Message, SocketEnd

if TYPE_CHECKING:
    from raftkv.api.audit.calls import Record

STDOUT: Final = "-"

MAX_CALLERS: Final = 10_000
_TO_THE_END: Final = b"\x00"
"""As range_end: every key from the first one on."""


class Lines:
    """Formats records. Common parts are cached, because formatting must keep up with the rate of puts."""

    def __init__(self) -> None:
        self._second = 0
        self._second_text = ""
        self._callers: dict[tuple[str, str | None, str, str], str] = {}

    def line(self, record: Record) -> str:
        """One JSON object."""
        at, method, address, certificate, user, code, error, response, details = record
        caller = (address, certificate, user, method)
        who = self._callers.get(caller) or self._remember(caller)
        if isinstance(details, bytes):
            try:
                what = f',"keys":[{encode_text(details.decode())}]'
            except UnicodeDecodeError:
                what = f',"keys":[{_json(_text(details))}]'
        else:
            what = "".join(f',"{name}":{_json(_readable(value))}' for name, value in details.items())
        revision = revision_of(response)
        at_revision = f',"revision":{revision}' if revision else ""
        result = '"OK"' if code == Code.OK else f'"{Code(code).name}","error":{encode_text(error)}'
        return visible_json(f'{{"time":"{self._timestamp(at)}",{who}{what}{at_revision},"result":{result}}}')

    def summary(self, source: Source | None, count: int) -> str:
        """The line for rejected calls that did not get their own."""
        what = ""
        if source is not None:
            who = self._remember((source.host, source.certificate, source.user, source.method))
            what = f',{who},"result":"{Code(source.code).name}"'
        return visible_json(f'{{"time":"{self._timestamp(time())}"{what},"rejected":{count}}}')

    def lost(self, count: int) -> str:
        """The line that reports dropped records."""
        return f'{{"time":"{self._timestamp(time())}","lost":{count}}}'

    def _remember(self, caller: tuple[str, str | None, str, str]) -> str:
        address, certificate, user, method = caller
        who: dict[str, str] = {"method": method}
        if user:
            who["user"] = user
        if certificate:
            who["certificate"] = certificate
        who["address"] = address or "unix"
        if len(self._callers) >= MAX_CALLERS:
            self._callers.clear()
        text = self._callers[caller] = _json(who)[1:-1]
        return text

    def _timestamp(self, at: float) -> str:
        second = int(at)
        if second != self._second:
            self._second = second
            self._second_text = datetime.fromtimestamp(second, UTC).strftime("%Y-%m-%dT%H:%M:%S")
        return f"{self._second_text}.{int((at - second) * 1000):03}Z"


def _json(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


def _text(value: bytes) -> str | dict[str, str]:
    """Non-UTF-8 bytes become an object, so that they cannot be mistaken for text."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(value).decode()}


def _readable(value: Any) -> Any:
    match value:
        case bytes():
            return _text(value)
        case tuple((start, end)):
            return {"start": _readable(start), "end": None if end == _TO_THE_END else _readable(end)}
        case list():
            return [_readable(each) for each in value]
        case dict():
            return {name: _readable(each) for name, each in value.items()}
    return value


class Writer:
    """Writes each batch immediately. Lines that cannot be written are counted, and a later line reports the count."""

    def __init__(self, output: LogOutput, report_lost: Callable[[int], None]) -> None:
        """`report_lost` gets the number of lines that were lost."""
        self._output = output
        self._report_lost = report_lost
        self._lines = Lines()
        self._rejections = Rejections(monotonic)
        self._lost = 0

    def write(self, batch: list[Message]) -> None:
        lines: list[str] = []
        recorded = 0
        for kind, count, records in batch:
            if kind == RECORDS:
                new = [line for line in map(self._line, records) if line]
                lines += new
                recorded += len(new)
            else:
                lines.append(self._lines.lost(count))
        self._write(lines, recorded)

    def write_summaries(self) -> None:
        counts = self._rejections.take_counts()
        self._write([self._lines.summary(*each) for each in counts.items()], sum(counts.values()))

    def _line(self, record: Record) -> str:
        """Empty for a rejected call that is only counted."""
        line = self._lines.line(record)
        _, method, address, certificate, user, code, _, _, _ = record
        if not code or self._rejections.fits(len(line.encode())):
            return line
        self._rejections.count(Source(address.rpartition(":")[0], certificate, user, method, code))
        return ""

    def _write(self, lines: list[str], recorded: int) -> None:
        """`recorded`: the number of calls in these lines."""
        if not lines:
            return
        if self._lost:
            lines.insert(0, self._lines.lost(self._lost))
        try:
            self._output.write("".join(f"{line}\n" for line in lines).encode())
        except OSError:
            self._lost += recorded
            self._report_lost(recorded)
        else:
            self._lost = 0


def main(descriptor: str, file: str, rotation: str) -> None:
    for each in (signal.SIGINT, signal.SIGTERM):
        signal.signal(each, signal.SIG_IGN)  # the member still sends records while it shuts down
    output: LogOutput = (
        StreamOutput(sys.stdout) if file == STDOUT else RotatingFile(file, LogRotation(**json.loads(rotation)))
    )
    loop = asyncio.new_event_loop()
    writer = Writer(output, lambda lost: link.send((LOST, lost, None)))
    link = SocketEnd(loop, socket.socket(fileno=int(descriptor)), writer.write, loop.stop, may_block=True)

    def summarise() -> None:
        writer.write_summaries()
        loop.call_later(SUMMARY_INTERVAL_S, summarise)

    summarise()
    loop.run_forever()
    writer.write_summaries()
    output.close()


if __name__ == "__main__":
    main(*sys.argv[1:])

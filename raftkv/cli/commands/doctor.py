"""`raftkv doctor`: checks whether a disk or a network is fit for a member. Owns the sub-commands and their output.

`doctor_disk` and `doctor_network` measure and judge.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import ssl
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from raftkv.cli.arguments import Parser
from raftkv.cli.framework.program import EXIT_OK
from raftkv.cli.output import gotext
from raftkv.cli.output.progress import progress_bar
from raftkv.cli.tls import add_tls_flags, given_tls_flags, tls_for
from raftkv.config.durations import parse_duration
from raftkv.config.urls import Url, with_scheme
from raftkv.errors import StartError, UsageError
from raftkv.system.paths import exists, is_directory
from raftkv.tools.doctor.latency import Finding, Latencies, milliseconds

if TYPE_CHECKING:
    from raftkv.storage.backend.space.volume import Volume
    from raftkv.tools.doctor.disk import Timing
    from raftkv.tools.doctor.network import NoResponse, RoundTrips

EXIT_UNFIT: Final = 1
MAX_DURATION_S: Final = 3600.0

_DESCRIPTION = """\
Checks a disk or a network before a member uses it. Exit code: 0 if it is fit, 1 if it is not or cannot be measured.

  raftkv doctor disk --dir=/var/lib/raftkv
  raftkv doctor network http://10.0.0.2:2380 http://10.0.0.3:2380
"""
_DISK = """\
Writes and syncs in --dir as a member's log does, measures how long each fsync takes, and checks the volume.

The disk is fit if
- p99 of fsync is less than 10 ms, as etcd recommends,
- the file system is local and keeps its files over a restart,
- no cache seems to ignore fsync. Only a real power cut can prove this.

Name the directory that will hold the data, or the log if it gets a disk of its own, and run this as the user that will
run the member. A member that is already working on the disk slows the measurement, and is slowed by it. The check needs
32 MiB in a temporary directory raftkv-doctor-*, which is removed at the end and on Ctrl-C.
"""
_NETWORK = """\
Measures round trips to each ENDPOINT, one endpoint after the other, with GET /version. Members of raftkv and of etcd
answer it on client URLs and on peer URLs.

The network is fit if p99 of a round trip is less than 10 ms: the default timeouts are made for that. Without http:// or
https:// an ENDPOINT is called with http, or with https if a TLS flag is given.
"""


def make_parser() -> Parser:
    parser = Parser(prog="raftkv doctor", description=_DESCRIPTION)
    verbs = parser.add_subparsers(dest="verb", metavar="COMMAND", title="commands")

    def add(name: str, help_: str, description: str, duration: str) -> Parser:
        verb = verbs.add_parser(name, help=help_, description=description)
        verb.add_argument(
            "--duration",
            type=_duration_s,
            default=_duration_s(duration),
            metavar="TIME",
            help=f"how long to measure, such as 30s or 5m ({duration})",
        )
        verb.add_argument("-o", "--output", choices=("text", "json"), default="text", help="output format (text)")
        return verb

    disk = add("disk", "measure how fast writes become durable", _DISK, "10s")
    disk.add_argument("--dir", type=Path, default=Path(), help="directory to measure in (the current one)")
    size = "bytes in each write (2300, as etcd recommends for this test)"
    disk.add_argument("--size", type=_write_bytes, default=2300, metavar="BYTES", help=size)
    network = add("network", "measure round trips to other members", _NETWORK, "10s")
    network.add_argument("endpoints", nargs="+", metavar="ENDPOINT", help="URL or HOST:PORT of a member")
    add_tls_flags(network)
    return parser


def _duration_s(text: str) -> float:
    """A duration in the syntax of the settings; a plain number counts seconds."""
    try:
        seconds = float(text) if text.replace(".", "", 1).isdecimal() else parse_duration(text) / 1e9
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if not 0 < seconds <= MAX_DURATION_S:
        raise argparse.ArgumentTypeError(f"{text!r} is not between 0 and an hour")
    return seconds


def _write_bytes(text: str) -> int:
    from raftkv.tools.doctor.disk import MAX_WRITE_BYTES

    if not (text.isascii() and text.isdigit() and 0 < int(text) <= MAX_WRITE_BYTES):
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of bytes from 1 to {MAX_WRITE_BYTES:,}")
    return int(text)


def usage() -> str:
    return make_parser().format_help()


def run(argv: Sequence[str]) -> int:
    """The exit code. Raises StartError if nothing can be measured."""
    arguments = make_parser().read_verb(argv)
    if isinstance(arguments, int):
        return arguments
    with _ended_in_order():
        return _VERBS[arguments.verb](arguments)


@contextmanager
def _ended_in_order() -> Iterator[None]:
    """Turns SIGTERM and SIGHUP into KeyboardInterrupt, so that the temporary files are removed."""
    # A signal that is already ignored, for example by nohup, stays ignored.
    handlers = {each: signal.getsignal(each) for each in (signal.SIGTERM, signal.SIGHUP)}
    handlers = {number: handler for number, handler in handlers.items() if handler is not signal.SIG_IGN}
    for number in handlers:
        signal.signal(number, signal.default_int_handler)
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)


# --- disk -------------------------------------------------------------------------------------------------------------


def _disk(arguments: argparse.Namespace) -> int:
    # Imported late: --help must not load the log.
    from raftkv.storage.backend.space.volume import volume_of
    from raftkv.storage.wal import WalError
    from raftkv.tools.doctor.disk import findings, measure

    directory: Path = arguments.dir
    try:
        _reject_unusable(directory)
        volume = volume_of(directory)
        _reject_full(directory, volume)
        with progress_bar("measuring", of_bytes=False) as progress:
            timing = measure(directory, arguments.size, arguments.duration, progress)
    except BrokenPipeError:
        raise
    except (OSError, WalError) as failure:
        raise StartError(f"{directory} cannot be measured: {failure}") from failure
    found = findings(volume, timing)
    if arguments.output == "json":
        _say(json.dumps(_disk_json(directory, arguments.size, volume, timing) | _verdict_json(found)))
    else:
        _say(_disk_text(directory, arguments.size, volume, timing))
        _say(_verdict_text(found, f"fit for a member: p99 of fsync is {milliseconds(timing.fsync.p99_s)}"))
    return _exit_code(found)


def _reject_unusable(directory: Path) -> None:
    if not exists(directory):
        parent = next(each for each in directory.absolute().parents if exists(each))
        raise StartError(
            f"there is no directory {directory}",
            f"Create it, or measure in another directory on the same volume, perhaps --dir={parent}",
        )
    if not is_directory(directory):
        raise StartError(f"{directory} is not a directory", "Name the directory that will hold the data")
    if os.statvfs(directory).f_flag & os.ST_RDONLY:
        raise StartError(f"{directory} is on a read-only file system", "Name a directory on the volume for the data")
    if not os.access(directory, os.W_OK | os.X_OK):
        raise StartError(f"this user cannot write in {directory}", "Run this as the user that will run the member")


def _reject_full(directory: Path, volume: Volume) -> None:
    from raftkv.tools.doctor.disk import TAKEN_BYTES

    # Twice as much as needed: a member on this volume needs space meanwhile.
    if volume.free_bytes < 2 * TAKEN_BYTES:
        free = gotext.size(volume.free_bytes)
        raise StartError(
            f"not enough space in {directory}: {free} free, {gotext.size(2 * TAKEN_BYTES)} needed",
            "Free some space, or name a directory on another volume",
        )


def _disk_text(directory: Path, write_bytes: int, volume: Volume, timing: Timing) -> str:
    rows = {
        "Directory": str(directory.resolve()),
        "Volume": _volume_text(volume),
        "Space": f"{gotext.size(volume.free_bytes)} free of {gotext.size(volume.size_bytes)}",
        "Measured": f"{timing.fsync.samples:,} writes of {write_bytes:,} bytes with an fsync each, "
        f"in {timing.elapsed_s:.1f} s",
        "fsync": f"{_latency_text(timing.fsync)}, {timing.syncs_per_s:,.0f} per second",
    }
    return _rows_text(rows)


_DRIVES: Final[Mapping[bool | None, str]] = {
    True: ", reported as a hard disk (often wrong on virtual machines)",
    False: ", reported as an SSD",
    None: "",
}
"""What the kernel says about the drive -> how it is shown."""


def _volume_text(volume: Volume) -> str:
    drive = _DRIVES[volume.rotational]
    if volume.mount is None:
        return f"unknown{drive}"
    mount = volume.mount
    return f"{mount.filesystem} on {mount.point} from {mount.source} ({','.join(mount.options)}){drive}"


def _disk_json(directory: Path, write_bytes: int, volume: Volume, timing: Timing) -> dict[str, Any]:
    """Times in seconds, sizes in bytes."""
    mount = volume.mount
    return {
        "directory": str(directory.resolve()),
        "filesystem": mount and mount.filesystem,
        "mount_point": mount and str(mount.point),
        "source": mount and mount.source,
        "options": mount and list(mount.options),
        "rotational": volume.rotational,
        "free_bytes": volume.free_bytes,
        "size_bytes": volume.size_bytes,
        "write_bytes": write_bytes,
        "elapsed_s": timing.elapsed_s,
        "syncs_per_s": timing.syncs_per_s,
        "fsync": timing.fsync.as_json(),
    }


# --- network ----------------------------------------------------------------------------------------------------------


def _network(arguments: argparse.Namespace) -> int:
    from raftkv.tools.doctor.network import findings, measure

    scheme = "https" if given_tls_flags(arguments) else "http"
    calls = [(url, _tls_context(url, arguments)) for url in (_url(text, scheme) for text in arguments.endpoints)]
    measured = []
    for url, context in calls:
        with progress_bar(str(url), of_bytes=False) as progress:
            measured.append(measure(url, arguments.duration, context, progress))
    found = findings(measured)
    if arguments.output == "json":
        _say(json.dumps({"endpoints": [_endpoint_json(each) for each in measured]} | _verdict_json(found)))
    else:
        _say(_rows_text({str(each.url): _endpoint_text(each) for each in measured}))
        _say(_verdict_text(found, "fit for a cluster with the default timeouts"))
    return _exit_code(found)


def _url(text: str, scheme: str) -> Url:
    """Raises UsageError."""
    try:
        url = Url.parse(with_scheme(text, scheme).rstrip("/"))
    except ValueError as error:
        raise UsageError(str(error)) from None
    if url.is_unix:
        raise UsageError(f"{url} is a socket on this machine", "Name an http:// or https:// URL of another member")
    return url


def _tls_context(url: Url, arguments: argparse.Namespace) -> ssl.SSLContext | None:
    tls = tls_for(url, arguments)
    if tls is None:
        return None
    context = tls.current().context
    context.set_alpn_protocols(["http/1.1"])  # no other caller uses this context; calls between members offer h2
    return context


def _endpoint_text(measured: RoundTrips | NoResponse) -> str:
    from raftkv.tools.doctor.network import NoResponse

    if isinstance(measured, NoResponse):
        return "no answer"
    connecting = milliseconds(measured.connect_s)
    return f"connected in {connecting}; {measured.round_trip.samples} round trips: {_latency_text(measured.round_trip)}"


def _endpoint_json(measured: RoundTrips | NoResponse) -> dict[str, Any]:
    """Times in seconds."""
    from raftkv.tools.doctor.network import NoResponse

    if isinstance(measured, NoResponse):
        return {"url": str(measured.url), "error": measured.why}
    return {
        "url": str(measured.url),
        "connect_s": measured.connect_s,
        "round_trip": measured.round_trip.as_json(),
    }


# --- both -------------------------------------------------------------------------------------------------------------


def _latency_text(latencies: Latencies) -> str:
    values = {
        "p50": latencies.p50_s,
        "p90": latencies.p90_s,
        "p99": latencies.p99_s,
        "max": latencies.max_s,
    }
    return ", ".join(f"{name} {milliseconds(seconds)}" for name, seconds in values.items())


def _rows_text(rows: Mapping[str, str]) -> str:
    width = max(map(len, rows))
    return "\n".join(f"{name.ljust(width)}  {text}" for name, text in rows.items())


def _verdict_text(found: Sequence[Finding], fit: str) -> str:
    """The problems, or that there are none; then the notes."""
    lines = [] if _exit_code(found) else [f"\nOK: {fit}."]
    for finding in found:
        lines.append(f"\n{'PROBLEM' if finding.problem else 'Note'}: {finding.text}.")
        if finding.advice:
            lines.append(f"  {finding.advice}{'' if finding.advice.endswith('?') else '.'}")
    return "\n".join(lines)


def _verdict_json(found: Sequence[Finding]) -> dict[str, Any]:
    return {"ok": not _exit_code(found), "findings": [finding._asdict() for finding in found]}


def _exit_code(found: Sequence[Finding]) -> int:
    return EXIT_UNFIT if any(finding.problem for finding in found) else EXIT_OK


def _say(text: str) -> None:
    sys.stdout.write(f"{text}\n")


_VERBS: Final[Mapping[str, Callable[[argparse.Namespace], int]]] = {"disk": _disk, "network": _network}

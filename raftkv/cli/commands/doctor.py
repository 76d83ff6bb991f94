"""`raftkv doctor`: checks whether a disk or a network is suitable for a member. `raftkv.tools.doctor` measures."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from raftkv.cli.framework.connection import tls_flags_set, tls_for
from raftkv.cli.framework.program import EXIT_OK
from raftkv.cli.framework.progress import progress_bar
from raftkv.cli.output.stdio import say
from raftkv.config.urls import Url, with_scheme
from raftkv.display import units
from raftkv.errors import StartError, UsageError
from raftkv.system.paths import exists, is_directory
from raftkv.system.scratch import remove_on_signal
from raftkv.tools.doctor.latency import Finding, Latencies, milliseconds

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session
    from raftkv.storage.backend.space.volume import Volume
    from raftkv.tools.doctor.disk import Timing
    from raftkv.tools.doctor.network import NoResponse, RoundTrips

EXIT_UNFIT: Final = 1


# --- disk -------------------------------------------------------------------------------------------------------------


def disk(session: Session) -> int:
    """Raises StartError if nothing can be measured."""
    from raftkv.storage.backend.space.volume import volume_of
    from raftkv.storage.wal.errors import WalError
    from raftkv.tools.doctor.disk import MAX_WRITE_BYTES, findings, measure

    args = session.args
    if not 0 < args["size"] <= MAX_WRITE_BYTES:
        raise UsageError(f"--size: {args['size']} is not a number of bytes from 1 to {MAX_WRITE_BYTES:,}")
    directory: Path = args["dir"] or Path()
    remove_on_signal()
    try:
        _reject_unusable(directory)
        volume = volume_of(directory)
        _reject_full(directory, volume)
        with progress_bar(args, "measuring", of_bytes=False) as progress:
            timing = measure(directory, args["size"], args["duration"], progress)
    except BrokenPipeError:
        raise
    except (OSError, WalError) as failure:
        raise StartError(f"{directory} cannot be measured: {failure}") from failure
    found = findings(volume, timing)
    if args["output"] == "json":
        say(json.dumps(_disk_json(directory, args["size"], volume, timing) | _verdict_json(found)))
    else:
        say(_disk_text(directory, args["size"], volume, timing))
        say(_verdict_text(found, f"suitable for a member: fsync p99 is {milliseconds(timing.fsync.p99_s)}"))
    return _exit_code(found)


def _reject_unusable(directory: Path) -> None:
    if not exists(directory):
        parent = next(each for each in directory.absolute().parents if exists(each))
        raise StartError(
            f"there is no directory {directory}",
            f"Create it, or measure in another directory on the same volume, perhaps --dir={parent}",
        )
    if not is_directory(directory):
        raise StartError(f"{directory} is not a directory", "Specify the directory that will hold the data")
    if os.statvfs(directory).f_flag & os.ST_RDONLY:
        raise StartError(f"{directory} is on a read-only file system", "Specify a directory on the volume for the data")
    if not os.access(directory, os.W_OK | os.X_OK):
        raise StartError(f"this user cannot write to {directory}", "Run this as the user that will run the member")


def _reject_full(directory: Path, volume: Volume) -> None:
    from raftkv.tools.doctor.disk import TAKEN_BYTES

    # Twice as much as needed: a member on this volume needs space during the test.
    if volume.free_bytes < 2 * TAKEN_BYTES:
        free = units.size(volume.free_bytes)
        raise StartError(
            f"not enough space in {directory}: {free} free, {units.size(2 * TAKEN_BYTES)} needed",
            "Free some space, or choose a directory on another volume",
        )


def _disk_text(directory: Path, write_bytes: int, volume: Volume, timing: Timing) -> str:
    rows = {
        "Directory": str(directory.resolve()),
        "Volume": _volume_text(volume),
        "Space": f"{units.size(volume.free_bytes)} free of {units.size(volume.size_bytes)}",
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
"""The kernel's rotational flag -> how it is shown."""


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
        "fsync": timing.fsync._asdict(),
    }


# --- network ----------------------------------------------------------------------------------------------------------


def network(session: Session) -> int:
    from raftkv.tools.doctor.network import findings, measure

    args = session.args
    scheme = "https" if tls_flags_set(args) else "http"
    calls = [(url, tls_for(url, args)) for url in (_url(text, scheme) for text in args.positional)]
    measured = []
    for url, tls in calls:
        with progress_bar(args, str(url), of_bytes=False) as progress:
            measured.append(measure(url, args["duration"], tls.current().context if tls else None, progress))
    found = findings(measured)
    if args["output"] == "json":
        say(json.dumps({"endpoints": [_endpoint_json(each) for each in measured]} | _verdict_json(found)))
    else:
        say(_rows_text({str(each.url): _endpoint_text(each) for each in measured}))
        say(_verdict_text(found, "suitable for a cluster with the default timeouts"))
    return _exit_code(found)


def _url(text: str, scheme: str) -> Url:
    """Raises UsageError."""
    try:
        url = Url.parse(with_scheme(text, scheme).rstrip("/"))
    except ValueError as error:
        raise UsageError(str(error)) from None
    if url.is_unix:
        raise UsageError(f"{url} is a socket on this machine", "Specify an http:// or https:// URL of another member")
    return url


def _endpoint_text(measured: RoundTrips | NoResponse) -> str:
    from raftkv.tools.doctor.network import NoResponse

    if isinstance(measured, NoResponse):
        return "no response"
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
        "round_trip": measured.round_trip._asdict(),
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

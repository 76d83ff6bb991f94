"""`raftkv certs`: creates a CA and certificates. `raftkv.tools.certs` does the work."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftkv.cli.output.stdio import write_stdout
from raftkv.errors import StartError, UsageError
from raftkv.system.remedies import remedy_for
from raftkv.tools.certs import (
    ARCHIVE,
    ARCHIVE_PASSWORD,
    CA_DIRECTORY,
    CERT,
    KEY,
    TRUSTED,
    Request,
    parse_requests,
    provision,
)

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

_USER_IDS: Final = range(2**32 - 1)


def run(session: Session) -> None:
    """Raises StartError."""
    args = session.args
    first, *arguments = args.positional
    if not first or ("=" in first and not os.path.isdir(first)):
        raise UsageError(f"the first argument must be the output directory, not {first!r}")
    directory, requests = Path(first), parse_requests(arguments, for_browsers=args["browser"])
    owner = args["owner"] if args.has("owner") else None
    if owner is not None and owner not in _USER_IDS:
        raise UsageError(f"--owner: {owner} is not a user id")
    lines = []
    try:
        for line in provision(directory, requests, owner=owner, force=args["force"]):
            lines.append(line)  # noqa: PERF402  # what was done before an error must be reported too
    except OSError as error:
        hint = "--owner needs root" if owner is not None and isinstance(error, PermissionError) else remedy_for(error)
        raise StartError(f"cannot create certificates in {directory}: {error}", hint) from error
    else:
        lines += _next_steps(directory, requests)
    finally:
        write_stdout("".join(f"{line}\n" for line in lines))


def _next_steps(directory: Path, requests: Sequence[Request]) -> Iterator[str]:
    def files(request: Request) -> Iterator[str]:
        return (shlex.quote(str(directory / request.name / name)) for name in (CERT, KEY, TRUSTED))

    if member := next((request for request in requests if request.hosts), None):
        cert, key, ca = files(member)
        yield f"\nGive each member https:// URLs and its own files. The flags for {member.name} are:"
        for side in ("--", "--peer-"):
            yield f"  {side}cert-file={cert} {side}key-file={key}"
            yield f"  {side}trusted-ca-file={ca} {side}client-cert-auth"
    if browser := next((request for request in requests if request.is_browser), None):
        own = directory / browser.name
        yield "\nTo open the console, import into the browser:"
        yield f"  {own / TRUSTED} as an authority"
        yield f"  {own / ARCHIVE} as your certificate; its password is in {own / ARCHIVE_PASSWORD}"
    elif client := next((request for request in requests if not request.hosts), None):
        cert, key, ca = files(client)
        yield f"\nTo connect as {client.name}, use https:// endpoints and:"
        yield f"  --cacert={ca} --cert={cert} --key={key}"
    yield f"\nDo not copy {directory / CA_DIRECTORY} to other machines: its key can issue certificates for any user."

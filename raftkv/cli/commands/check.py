"""`raftkv check`: verifies a data directory or a snapshot file. `raftkv.tools.snapshot.check` does the work."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftkv.cli.framework.flags import see_help
from raftkv.cli.framework.progress import progress_bar
from raftkv.cli.output.stdio import write_stdout
from raftkv.display.escape import visible_line
from raftkv.errors import StartError, UsageError
from raftkv.storage.wal.errors import WalError
from raftkv.system.paths import is_directory
from raftkv.system.remedies import remedy_for
from raftkv.tools.snapshot.check import check

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

EXIT_CORRUPT: Final = 1
_REPAIR: Final = "A member repairs itself at its next start. If it cannot, it names a `raftkv salvage` command."
_REPLACE: Final = "Use another snapshot, or save what is intact in this one with `raftkv salvage`."


def run(session: Session) -> int:
    """Raises StartError if nothing could be checked."""
    paths = [*session.arguments, *filter(None, [session.args["data-dir"]])]
    if len(paths) != 1:
        raise UsageError("expected one data directory or snapshot file", see_help("check"))
    path = Path(paths[0])
    try:
        with progress_bar(session.args, "verifying") as progress:
            findings = check(path, session.args["wal-dir"], progress)
    except (OSError, WalError) as failure:
        raise StartError(f"{path} cannot be checked: {failure}", remedy_for(failure)) from failure
    is_corrupt = any(each.status == "corrupt" for each in findings)
    if session.args["output"] == "json":
        write_stdout(json.dumps({"corrupt": is_corrupt, "parts": [each._asdict() for each in findings]}) + "\n")
    else:
        for each in findings:
            write_stdout(f"{each.part:<9} {each.status:<11} {visible_line(each.detail)}\n")
        if is_corrupt:
            write_stdout(f"{_REPAIR if is_directory(path) else _REPLACE}\n")
    return EXIT_CORRUPT if is_corrupt else 0

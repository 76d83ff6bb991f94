"""`defrag --data-dir`: defragments the database of a stopped member."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from raftkv.cli.framework.failures import translating_storage_errors
from raftkv.cli.framework.flags import see_help
from raftkv.cli.output.stdio import write_stderr
from raftkv.display.units import size
from raftkv.errors import UsageError
from raftkv.storage.upgrade.conversion import has_old_store
from raftkv.system.member_paths import MemberPaths
from raftkv.tools.snapshot.defragment import defragment_offline

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session


def run(session: Session) -> None:
    """Raises StartError."""
    args = session.args
    if not args.has("data-dir"):
        raise UsageError("--data-dir is required", see_help("defrag"))
    data_dir, wal_dir = Path(args["data-dir"]), Path(args["wal-dir"]) if args["wal-dir"] else None
    with translating_storage_errors(f"cannot defragment {data_dir}"):
        is_old = has_old_store(MemberPaths(data_dir).store)
        before_bytes, after_bytes = defragment_offline(data_dir, wal_dir)
    if is_old:
        write_stderr("converted the store to the current format, which releases before 0.2.0 cannot open\n")
    write_stderr(f"finished defragmenting directory {data_dir}: from {size(before_bytes)} to {size(after_bytes)}\n")

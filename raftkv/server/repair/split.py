"""The record that this member has served beside another cluster with the same id (`server/cluster/split_cluster.py`).

While it exists the member does not start, or a supervisor's restart would serve again whenever the others are out of
reach. No data is deleted: this member has the only copy of what it has acknowledged.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.errors import StartError
from raftkv.server.repair.identity import directory_flags
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import exists, write_durably

if TYPE_CHECKING:
    from raftkv.config.model import Config

SPLIT: Final = "another cluster has the same id, and knows this member with a different data directory"
_CAUSE: Final = (
    "This member was probably started with an empty or restored directory while the others were down. Both sides would "
    "acknowledge writes, so it keeps its data and does not serve"
)


def record_split(config: Config) -> str:
    """Write the record, and return what happened and what to do. It blocks, but the member is about to stop."""
    text, path = f"{SPLIT}. {_CAUSE}", MemberPaths(config.data_dir).split
    try:
        write_durably(path, b"")
    except OSError as failure:
        text += f". Do not restart it, because this cannot be recorded in {path}: {failure.strerror}"
    return f"{text}. {_hint(config)}"


def reject_split(config: Config) -> None:
    """Raises StartError if the record exists."""
    if exists(MemberPaths(config.data_dir).split):
        raise StartError(f"{SPLIT}. {_CAUSE}", _hint(config))


def _hint(config: Config) -> str:
    flags = directory_flags(config)
    return (
        f"Save what it has written: raftkv snapshot save split.db {flags}; then move its data away, and start it "
        "while the others run. To keep this side instead, stop the others for good, and delete "
        f"{MemberPaths(config.data_dir).split}. Do that too if there never were others: then a stranger has called the "
        "peer port, which --peer-client-cert-auth prevents"
    )

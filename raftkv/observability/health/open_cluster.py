"""What `raftkv status` and `raftkv cluster start` say about a cluster that is open although a password is set."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from raftkv.observability.health.commands import Commands


def are_set(settings: Sequence[str]) -> str:
    return f"{' and '.join(settings)} {'is' if len(settings) == 1 else 'are'} set"


def password_remedies(commands: Commands, settings: Sequence[str], members: Sequence[str]) -> list[str]:
    """One sentence for each way out. Commands are between backticks."""
    add, change = (commands.client("user", verb, "root") for verb in ("add", "passwd"))
    enable = commands.client("auth", "enable")
    return [
        f"To require a password, run `{add}` (if root exists: `{change}`), then `{enable}`.",
        f"If it is off on purpose, {commands.remove_password(settings, members)}.",
    ]

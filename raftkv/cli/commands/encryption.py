"""Loads the keys of --encrypt-to and --identity, for `snapshot` and `backup`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.errors import UsageError
from raftkv.storage.encryption import EncryptionError, Identities, Recipients, read_recipients

if TYPE_CHECKING:
    from raftkv.cli.framework.flags import ParsedArgs


def recipients_of(args: ParsedArgs) -> Recipients:
    """Raises UsageError."""
    try:
        return read_recipients(args["encrypt-to"])
    except EncryptionError as why:
        raise UsageError(f"--encrypt-to: {why.text}", why.hint) from None


def identities_of(args: ParsedArgs) -> Identities:
    """Raises UsageError."""
    try:
        return Identities(args["identity"])
    except EncryptionError as why:
        raise UsageError(f"--identity: {why.text}", why.hint) from None

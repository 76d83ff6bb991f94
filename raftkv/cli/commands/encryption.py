"""The flags --encrypt-to and --identity, which `snapshot` and `backup` share."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.errors import UsageError
from raftkv.storage.encryption import EncryptionError, Identities, Recipients, read_recipients

if TYPE_CHECKING:
    import argparse

    from raftkv.cli.arguments import Parser


def add_encrypt_flag(parser: Parser, what: str) -> None:
    help_ = f"encrypt {what} to this public key of age, or to those in this file; may be repeated"
    parser.add_argument("--encrypt-to", action="append", default=[], metavar="KEY|FILE", help=help_)


def add_identity_flag(parser: Parser, purpose: str = "to decrypt with") -> None:
    help_ = f"file with a private key of age, {purpose}; may be repeated"
    parser.add_argument("--identity", action="append", default=[], metavar="FILE", help=help_)


def recipients_of(arguments: argparse.Namespace) -> Recipients:
    """Raises UsageError."""
    try:
        return read_recipients(arguments.encrypt_to)
    except EncryptionError as why:
        raise UsageError(f"--encrypt-to: {why.text}", why.hint) from None


def identities_of(arguments: argparse.Namespace) -> Identities:
    """Raises UsageError."""
    try:
        return Identities(arguments.identity)
    except EncryptionError as why:
        raise UsageError(f"--identity: {why.text}", why.hint) from None

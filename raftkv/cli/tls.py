"""TLS flags of commands that call a member, named as in etcdctl."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, Final

from raftkv.errors import StartError, UsageError

if TYPE_CHECKING:
    from raftkv.cli.arguments import Parser
    from raftkv.config.urls import Url
    from raftkv.rpc.tls.contexts import Tls

FLAGS: Final = ("cacert", "cert", "key", "insecure_skip_tls_verify")
"""Their names in the parsed arguments."""


def add_tls_flags(parser: Parser) -> None:
    parser.add_argument("--cacert", metavar="FILE", help="CA certificate to verify the member with (the system's)")
    parser.add_argument("--cert", metavar="FILE", help="client certificate")
    parser.add_argument("--key", metavar="FILE", help="private key of the client certificate")
    skip = "skip certificate verification (tests only: allows man-in-the-middle attacks)"
    parser.add_argument("--insecure-skip-tls-verify", action="store_true", help=skip)


def given_tls_flags(arguments: argparse.Namespace) -> list[str]:
    """The TLS flags on the command line."""
    return [f"--{name.replace('_', '-')}" for name in FLAGS if getattr(arguments, name)]


def tls_for(url: Url, arguments: argparse.Namespace) -> Tls | None:
    """None for a URL without TLS. Raises UsageError, and StartError for unusable files."""
    args = given_tls_flags(arguments)
    if not url.is_tls:
        if args:
            raise UsageError(f"{args[0]} needs an https:// URL, not {url}")
        return None
    if bool(arguments.cert) != bool(arguments.key):
        raise UsageError("one of --cert and --key is given without the other", "Give both")
    # Imported late: --help must not load a server.
    from raftkv.rpc.tls.contexts import FileNames, TlsFilesError, TlsSettings, client_tls

    settings = TlsSettings(
        cert_file=arguments.cert or "",
        key_file=arguments.key or "",
        ca_file=arguments.cacert or "",
        skips_verification=arguments.insecure_skip_tls_verify,
        names=FileNames("--cert", "--key", "--cacert"),
    )
    try:
        return client_tls(settings)
    except TlsFilesError as failure:
        raise StartError(failure.text, failure.hint) from failure

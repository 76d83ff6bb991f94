"""Which of a member's changed TLS files must wait, because its peers would reject it with them.

The files of a renewal arrive one by one, and members usually have the same CA file. So a CA file that rejects the
member's own certificate means that the renewal is half done, not that all peers are to be distrusted. Nothing waits
unless the files in use do better: members may have a CA each, and an expired certificate is not worth keeping.

Of the CAs that have left the file, only those of the member's own certificates stay, and only for peers. Any other may
have been removed because its key is compromised.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from enum import IntEnum
from functools import cache
from typing import Final, NamedTuple

from raftkv.rpc.tls.chains import UNREADABLE, Authorities, is_current, parse, parse_pem, trusted_issuer
from raftkv.rpc.tls.files import OwnPair
from raftkv.rpc.tls.loading import client_context, present, server_context
from raftkv.rpc.tls.revocation import Revoked
from raftkv.rpc.tls.settings import TlsFilesError, TlsSettings, reason_of
from raftkv.rpc.tls.trust import Trust

_Cas = tuple[bytes, ...]
_ROUND_TRIPS: Final = 3
"""Enough for any handshake."""
_OPENSSL_LAG: Final = timedelta(seconds=2)
"""OpenSSL counts whole seconds on the kernel's coarse clock, so it sees a date pass later than Python does."""


class Change(NamedTuple):
    """A certificate that the member presents to its peers."""

    settings: TlsSettings
    in_use: OwnPair
    on_disk: OwnPair
    """`in_use` if the files are unchanged, or cannot be used."""


class Waiting(NamedTuple):
    why: TlsFilesError
    cas: _Cas
    """The CAs that stay trusted for peers, whatever the CA file has."""
    cert_files: frozenset[str]
    """The certificates that stay as they are."""


class _Standing(IntEnum):
    """What the CAs make of a certificate."""

    UNKNOWN = 0
    SIGNED = 1
    """A handshake fails, for example after an expiry. But open connections may rely on its CA."""
    ACCEPTED = 2


class Renewal:
    """Remembers its last decision: that takes several handshakes on the event loop, and files may wait for days."""

    def __init__(self) -> None:
        self._decided_for: object = None
        self._waiting: Waiting | None = None

    def must_wait(self, cas_in_use: _Cas, cas_on_disk: _Cas, changes: Sequence[Change]) -> Waiting | None:
        """None if all files can take effect."""
        if cas_in_use == cas_on_disk and all(each.on_disk == each.in_use for each in changes):
            return None
        facts = cas_in_use, cas_on_disk, changes, _validities(cas_in_use + cas_on_disk, changes)
        if facts != self._decided_for:
            try:
                self._decided_for, self._waiting = facts, _decide(cas_in_use, cas_on_disk, changes)
            except TlsFilesError as failure:  # it may pass, so it is not remembered
                return Waiting(failure, cas_in_use, frozenset(each.settings.cert_file for each in changes))
        return self._waiting


def _validities(cas: _Cas, changes: Sequence[Change]) -> list[bool]:
    """Whether each certificate is valid. A decision depends on the clock only through this, so it must not change
    before OpenSSL's verdict has: the outdated decision would be remembered."""
    certificates = []
    for der in cas:
        with suppress(*UNREADABLE):
            certificates.append(parse(der))
    for pem in (pair.cert for each in changes for pair in (each.in_use, each.on_disk)):
        with suppress(*UNREADABLE):
            certificates += parse_pem(pem)
    return [is_current(each, _OPENSSL_LAG) for each in certificates]


def _decide(cas_in_use: _Cas, cas_on_disk: _Cas, changes: Sequence[Change]) -> Waiting | None:
    """Raises TlsFilesError."""
    rejected = cache(_rejection)

    def standing(cas: _Cas, change: Change, pair: OwnPair) -> _Standing:
        if rejected(cas, change.settings, pair) is None:
            return _Standing.ACCEPTED
        return _Standing.SIGNED if _signers(cas, pair) else _Standing.UNKNOWN

    def stays(cas: _Cas, change: Change) -> bool:
        settings, in_use, on_disk = change
        return rejected(cas, settings, on_disk) is not None and rejected(cas, settings, in_use) is None

    def needs_old_cas(change: Change) -> bool:
        pair = change.in_use if stays(cas_on_disk, change) else change.on_disk
        after = standing(cas_on_disk, change, pair)
        return after is not _Standing.ACCEPTED and after < standing(cas_in_use, change, change.in_use)

    needy = list(filter(needs_old_cas, changes)) if cas_in_use != cas_on_disk else []
    orphans = [each for each in changes if needy and rejected(cas_on_disk, each.settings, each.in_use) is not None]
    own_cas = tuple(dict.fromkeys(ca for each in orphans for ca in _issuers(cas_in_use, each.settings, each.in_use)))
    # While one certificate needs its old CA, the others stay with it: peers that have only one CA must accept all.
    staying = [
        each for each in changes if stays(own_cas + cas_on_disk, each) or (each in orphans and stays(own_cas, each))
    ]
    if not (needy or staying):
        return None
    settings, _, pair = (needy or staying)[0]
    why = TlsFilesError(
        f"{settings.names.ca} {settings.ca_file} does not accept the member's own certificate, "
        f"{settings.names.cert} {settings.cert_file}: {rejected(cas_on_disk, settings, pair)}",
        "Install a valid certificate from a CA in that file, or add its CA to the file. "
        "Do not restart the member before that, unless its peers trust a CA that it does not",
    )
    return Waiting(why, own_cas, frozenset(each.settings.cert_file for each in staying))


def _rejection(cas: _Cas, settings: TlsSettings, pair: OwnPair) -> str | None:
    """Why a peer with these CAs would reject the certificate, or None. Only a handshake applies all of OpenSSL's rules,
    so this does one in memory. Raises TlsFilesError."""
    is_client = "clientAuth" in settings.usages
    if is_client:  # the suites name the kind of the server's key, and here the client's stands in for it
        settings = settings._replace(cipher_suites=())
    server = server_context(settings._replace(wants_client_cert=is_client))
    client = client_context(settings._replace(skips_verification=is_client))
    client.check_hostname = False
    verifier = server if is_client else client
    try:
        if cas:
            verifier.load_verify_locations(cadata=b"".join(cas))
        Trust(verifier, Revoked(()))
        for context in (server, client):
            present(context, settings, pair)
        _shake_hands(server, client)
    except ssl.SSLError as failure:
        return reason_of(failure)
    return None


def _shake_hands(server: ssl.SSLContext, client: ssl.SSLContext) -> None:
    """Raises SSLError."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(to_client, to_server), server.wrap_bio(to_server, to_client, server_side=True)
    for end in ends * _ROUND_TRIPS:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()


def _issuers(cas: _Cas, settings: TlsSettings, pair: OwnPair) -> list[bytes]:
    """The CAs that a certificate needs. A handshake with each decides if the signatures cannot be followed. Raises
    TlsFilesError."""
    return _signers(cas, pair) or [each for each in cas if _rejection((each,), settings, pair) is None]


def _signers(cas: _Cas, pair: OwnPair) -> list[bytes]:
    """The CA that is nearest to the certificate in its chain, in all its copies, whatever their dates."""
    with suppress(*UNREADABLE):
        chain = parse_pem(pair.cert)
        for end in range(1, len(chain) + 1):
            if found := [each for each in cas if trusted_issuer(chain[:end], Authorities([each]), (), any_date=True)]:
                return found
    return []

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
from functools import cache, partial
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


class _Peers:
    """Stands for peers that trust these CAs. Its methods raise TlsFilesError."""

    def __init__(self, cas: _Cas) -> None:
        self._cas: Final = cas
        self.rejection: Final = cache(partial(_rejection, cas))

    def accept(self, settings: TlsSettings, pair: OwnPair) -> bool:
        return self.rejection(settings, pair) is None

    def accept_only_old(self, change: Change) -> bool:
        return not self.accept(change.settings, change.on_disk) and self.accept(change.settings, change.in_use)

    def recognition(self, settings: TlsSettings, pair: OwnPair) -> tuple[bool, bool]:
        """Whether they accept it, and whether a CA signed it: open connections may rely on that after an expiry."""
        return (True, True) if self.accept(settings, pair) else (False, bool(_signers(self._cas, pair)))


def _decide(cas_in_use: _Cas, cas_on_disk: _Cas, changes: Sequence[Change]) -> Waiting | None:
    """Raises TlsFilesError. The cases of each certificate:

    the CAs on disk accept    the files in use    what stays
    the new one                                   nothing
    only the old one                              the old certificate
    neither                   do better           its CA, and each old certificate that is better with that CA
    neither                   do no better        nothing
    """
    before, after = _Peers(cas_in_use), _Peers(cas_on_disk)
    staying = [each for each in changes if after.accept_only_old(each)]
    stranded = [
        each
        for each in changes
        if cas_in_use != cas_on_disk
        and not (after.accept(each.settings, each.on_disk) or each in staying)
        and after.recognition(each.settings, each.on_disk) < before.recognition(each.settings, each.in_use)
    ]
    if not (stranded or staying):
        return None
    settings, _, pair = (stranded or staying)[0]
    own_cas: _Cas = ()
    if stranded:
        orphans = [each for each in changes if not after.accept(each.settings, each.in_use)]
        own_cas = tuple(dict.fromkeys(ca for each in orphans for ca in _issuers(cas_in_use, each)))
        own, both = _Peers(own_cas), _Peers(own_cas + cas_on_disk)
        # While one certificate needs its old CA, the others stay with it: peers that have only one CA must accept all.
        staying = [
            each for each in changes if both.accept_only_old(each) or (each in orphans and own.accept_only_old(each))
        ]
    why = TlsFilesError(
        f"{settings.names.ca} {settings.ca_file} does not accept the member's own certificate, "
        f"{settings.names.cert} {settings.cert_file}: {after.rejection(settings, pair)}",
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


def _issuers(cas: _Cas, change: Change) -> list[bytes]:
    """The CAs that the certificate in use needs. A handshake with each decides if the signatures cannot be followed.
    Raises TlsFilesError."""
    settings, pair, _ = change
    return _signers(cas, pair) or [each for each in cas if _rejection((each,), settings, pair) is None]


def _signers(cas: _Cas, pair: OwnPair) -> list[bytes]:
    """The CA that is nearest to the certificate in its chain, in all its copies, whatever their dates."""
    with suppress(*UNREADABLE):
        chain = parse_pem(pair.cert)
        for end in range(1, len(chain) + 1):
            if found := [each for each in cas if trusted_issuer(chain[:end], Authorities([each]), (), any_date=True)]:
                return found
    return []

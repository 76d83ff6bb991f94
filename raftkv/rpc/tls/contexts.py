"""The SSL context of a server or client, which follows the changes of its TLS files.

    tls = server_tls(settings)          raises TlsFilesError if a file cannot be used
    context = tls.current().context     for the next handshake

The files are certificate, key, CA bundle and revocation list. If a changed file cannot be used, or must wait for
another (see `renewal`), its last good content stays in use, while changes to the others take effect. Has no sockets
(see `layer`), and does not decide which clients may connect (see `checks`).
"""

from __future__ import annotations

import logging
import math
import ssl
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from time import monotonic
from typing import Final

from raftkv.rpc.tls.files import SETTLE_S, Bundle, OwnPair, checked_pair, file_signature, parse_cas, parse_crls
from raftkv.rpc.tls.loading import Loaded, check_loadable, client_context, load, server_context
from raftkv.rpc.tls.renewal import Change, Renewal, Waiting
from raftkv.rpc.tls.settings import FileNames, TlsFilesError, TlsSettings, reason_of

__all__ = [
    "SETTLE_S",
    "FileNames",
    "Loaded",
    "Tls",
    "TlsFilesError",
    "TlsSettings",
    "client_tls",
    "reason_of",
    "server_tls",
]

_log = logging.getLogger(__name__)

MAX_PINNED: Final = 4096
"""Pinned certificates (see `trust`) after which the files are reloaded, because a context cannot forget any."""

_MakeContext = Callable[[TlsSettings], ssl.SSLContext]


class Tls:
    """The TLS files in use. The metrics read its properties."""

    def __init__(self, settings: TlsSettings, make_context: _MakeContext, beside: Tls | None) -> None:
        self.settings: Final = settings
        # Taken before the files are read, so that a change during reading is noticed at the next check.
        signature = _signature(settings)
        shared = None if beside is None else beside._group  # noqa: SLF001
        self._group: Final[_Group] = shared if shared and shared.cas.path == settings.ca_file else _Group(settings)
        self._side: Final = _Side(settings, make_context, self._group.cas, signature)
        self._group.sides.append(self._side)

    @property
    def loaded(self) -> Loaded:
        """The files in use, without checking for changes."""
        return self._side.loaded

    @property
    def problem(self) -> str:
        """Why the files on disk are not the ones in use, as of the last call of `current`. Empty if they are."""
        return self._side.problem

    @property
    def reloads(self) -> int:
        return self._side.reloads

    @property
    def reload_failures(self) -> int:
        """Changes of the files that could not be used."""
        return self._side.reload_failures

    def current(self) -> Loaded:
        """The files in use, reloaded if they have changed. Costs one `stat` per file."""
        self._group.refresh()
        return self._side.loaded


def server_tls(settings: TlsSettings, beside: Tls | None = None) -> Tls:
    """If `beside` has the same CA file, both are reloaded together. Raises TlsFilesError."""
    return Tls(settings, server_context, beside)


def client_tls(settings: TlsSettings, beside: Tls | None = None) -> Tls:
    """Like `server_tls`."""
    return Tls(settings, client_context, beside)


class _Side:
    """The certificate, key, revocation list and context of one server or client."""

    def __init__(
        self, settings: TlsSettings, make_context: _MakeContext, cas: Bundle[bytes], signature: object
    ) -> None:
        self.settings: Final = settings
        self._make_context: Final = make_context
        self._cas: Final = cas
        self.signature = signature
        self._last_read = checked_pair(settings) if settings.cert_file else None
        """Kept so that a pair that has to wait is not checked, and warned about, at each attempt."""
        self.on_disk = self._last_read
        """The pair on disk, or the one in use if that cannot be used."""
        self.lists: Final = Bundle(settings.names.crl, settings.crl_file, parse_crls)
        now = monotonic()
        self.lists.read(now)
        self.lists.use(self.lists.on_disk, now)
        self._built_from: object = None
        self._build(self.on_disk)
        self._rebuild_at_pinned = MAX_PINNED
        self.failures: list[TlsFilesError] = []
        """Of the last reload."""
        self.problem = ""
        self.reloads = 0
        self.reload_failures = 0

    @property
    def is_full(self) -> bool:
        return len(self.loaded.trust.pinned) >= self._rebuild_at_pinned

    def read(self, now: float) -> None:
        """Reads each file that can be used: a broken key file must not hold up a revocation."""
        self.failures, self.on_disk = [], self.loaded.pair
        if self.on_disk is not None:
            with self._noting_failure():
                self._last_read = checked_pair(self.settings, self._last_read)
                if self._last_read != self.on_disk:  # the removal of a CA must not wait for a pair that never loads
                    check_loadable(self.settings, self._last_read)
                self.on_disk = self._last_read
        with self._noting_failure():
            self.lists.read(now)
        self.lists.use(self.lists.on_disk, now)

    def use(self, pair: OwnPair | None) -> None:
        """Builds the context again if anything has changed."""
        if pair != self.loaded.pair:
            with self._noting_failure():
                self._build(pair)
        if self._content() != self._built_from or self.is_full:
            with self._noting_failure():
                self._build(self.loaded.pair)
        self._rebuild_at_pinned = max(self._rebuild_at_pinned, len(self.loaded.trust.pinned) + 1)

    def conclude(self, signature: object) -> None:
        """Publishes the result of a reload."""
        has_changed, had_problem = signature != self.signature, bool(self.problem)
        self.signature, self.problem = signature, self.failures[0].text if self.failures else ""
        if self.failures:
            self.reload_failures += has_changed
        elif has_changed or had_problem:
            self.reloads += 1
            fields = {"files": ",".join(self.settings.files)}
            if self.loaded.serial is not None:
                fields["serial"] = f"{self.loaded.serial:x}"
            _log.info("reloaded TLS files", extra={"kv": fields})

    def _content(self) -> object:
        return tuple(self._cas.entries), set(self._cas.missing), self.lists.in_force

    def _build(self, pair: OwnPair | None) -> None:
        self.loaded: Loaded = load(self._make_context(self.settings), self.settings, pair, self._cas, self.lists)
        self._built_from, self._rebuild_at_pinned = self._content(), MAX_PINNED

    @contextmanager
    def _noting_failure(self) -> Iterator[None]:
        try:
            yield
        except TlsFilesError as failure:
            self.failures.append(failure)


class _Group:
    """The servers and clients that share a CA file. They are reloaded together, so they always trust the same CAs."""

    def __init__(self, settings: TlsSettings) -> None:
        self._lock: Final = threading.Lock()
        """grpcio and the blocking client call `refresh` from their threads."""
        self.sides: Final[list[_Side]] = []
        self.cas: Final = Bundle(settings.names.ca, "" if settings.skips_verification else settings.ca_file, parse_cas)
        now = monotonic()
        self.cas.read(now)
        self.cas.use(self.cas.on_disk, now)
        self._complete_cas = self.cas.on_disk
        """The content of the CA file when it last took full effect."""
        self._renewal: Final = Renewal()
        self._reload_at_s = math.inf

    def refresh(self) -> None:
        if self._is_due():
            with self._lock:
                if self._is_due():
                    self._reload(monotonic())

    def _is_due(self) -> bool:
        has_changed = any(each.signature != _signature(each.settings) or each.is_full for each in self.sides)
        return has_changed or monotonic() >= self._reload_at_s

    def _reload(self, now: float) -> None:
        sides = self.sides
        signatures, logged = [_signature(each.settings) for each in sides], _failures_of(sides)
        for side in sides:
            side.read(now)
        try:
            self.cas.read(now)
        except TlsFilesError as failure:
            for side in sides:
                side.failures.append(failure)
        self._use_what_works(now)
        failures = _failures_of(sides)
        for text, hint in failures.items():
            if text not in logged:
                fields = {"problem": text, "hint": hint}
                _log.error("failed to reload TLS files; keeping the previous ones", extra={"kv": fields})
        for side, signature in zip(sides, signatures, strict=True):
            side.conclude(signature)
        # A read error may pass without a change, and a certificate may become valid.
        retry_at_s = now + SETTLE_S if failures else math.inf
        settled_at_s = [*self.cas.missing.values(), *(at_s for each in sides for at_s in each.lists.missing.values())]
        self._reload_at_s = min([retry_at_s, *settled_at_s])

    def _use_what_works(self, now: float) -> None:
        waiting = self._waiting()
        if waiting is None or not waiting.keeps_cas:
            self._complete_cas = self.cas.on_disk
        # A new CA never waits, because other members may have their new certificates already. The old ones come first:
        # among CAs with the same subject, OpenSSL may try no other.
        self.cas.use(list(dict.fromkeys(self._complete_cas + self.cas.on_disk)), now)
        for side in self.sides:
            stays = waiting is not None and side.settings.cert_file in waiting.cert_files
            if waiting is not None and (stays or waiting.keeps_cas):
                side.failures.append(waiting.why)
            side.use(side.loaded.pair if stays else side.on_disk)

    def _waiting(self) -> Waiting | None:
        changes = [
            Change(each.settings, each.loaded.pair, each.on_disk)
            for each in self.sides
            if self.cas.path and each.settings.is_peer and each.loaded.pair and each.on_disk
        ]
        return self._renewal.must_wait(tuple(self._complete_cas), tuple(self.cas.on_disk), changes)


def _failures_of(sides: Iterable[_Side]) -> dict[str, str]:
    """The hint for each text."""
    return {failure.text: failure.hint for each in sides for failure in each.failures}


def _signature(settings: TlsSettings) -> object:
    return tuple(file_signature(path) for path in settings.files)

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
from raftkv.rpc.tls.settings import TlsFilesError, TlsSettings

_log = logging.getLogger(__name__)

MAX_PINNED: Final = 4096
"""Pinned certificates (see `trust`) after which the files are reloaded, because a context cannot forget any."""

_MakeContext = Callable[[TlsSettings], ssl.SSLContext]


class Tls:
    """The files and the context of one server or client. Its `_Group` reloads them."""

    def __init__(self, settings: TlsSettings, make_context: _MakeContext, beside: Tls | None) -> None:
        self.settings: Final = settings
        self._make_context: Final = make_context
        # Taken before the files are read, so that a change during reading is noticed at the next check.
        self.signature = _signature(settings)
        self._last_read = checked_pair(settings) if settings.cert_file else None
        """Kept so that a pair that has to wait is not checked, and warned about, at each attempt."""
        self.on_disk = self._last_read
        """The pair on disk, or the one in use if that cannot be used."""
        self.cas: Final = Bundle(settings.names.ca, "" if settings.skips_verification else settings.ca_file, parse_cas)
        self.lists: Final = Bundle(settings.names.crl, settings.crl_file, parse_crls)
        now = monotonic()
        for bundle in (self.cas, self.lists):
            bundle.read(now)
        self._use_bundles((), now)
        self._built_from: object = None
        self._build(self.on_disk)
        self._rebuild_at_pinned = MAX_PINNED
        self.failures: list[TlsFilesError] = []
        """Of the last reload."""
        self.problem = ""
        """Why the files on disk are not the ones in use, as of the last call of `current`. Empty if they are."""
        self.reloads = 0
        self.reload_failures = 0
        """Changes of the files that could not be used."""
        self._group: Final[_Group] = _Group() if beside is None else beside._group  # noqa: SLF001
        self._group.sides.append(self)

    def current(self) -> Loaded:
        """The files in use, reloaded if they have changed. Costs one `stat` per file, unlike `loaded`."""
        self._group.refresh()
        return self.loaded

    # --- called by the group

    @property
    def is_full(self) -> bool:
        return len(self.loaded.trust.pinned) >= self._rebuild_at_pinned

    @property
    def verifies_peers(self) -> bool:
        return self.settings.is_peer and bool(self.cas.path)

    def read(self, now: float) -> None:
        """Reads each file that can be used: a broken key file must not hold up a revocation."""
        self.failures, self.on_disk = [], self.loaded.pair
        if self.on_disk is not None:
            with self._noting_failure():
                self._last_read = checked_pair(self.settings, self._last_read)
                if self._last_read != self.on_disk:  # the removal of a CA must not wait for a pair that never loads
                    check_loadable(self.settings, self._last_read)
                self.on_disk = self._last_read
        for bundle in (self.cas, self.lists):
            with self._noting_failure():
                bundle.read(now)

    def use(self, waiting: Waiting | None, now: float) -> None:
        """Takes what need not wait, and builds the context again if anything has changed."""
        pair = self.on_disk
        own_cas: tuple[bytes, ...] = ()
        if waiting is not None:
            stays = self.settings.cert_file in waiting.cert_files
            pair = self.loaded.pair if stays else pair
            own_cas = waiting.cas if self.verifies_peers else ()
            if stays or own_cas:
                self.failures.append(waiting.why)
        self._use_bundles(own_cas, now)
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

    def _use_bundles(self, own_cas: tuple[bytes, ...], now: float) -> None:
        # A new CA never waits, because other members may have their new certificates already. Our own come first:
        # among CAs with the same subject, OpenSSL may try no other.
        self.cas.use(list(dict.fromkeys((*own_cas, *self.cas.on_disk))), now)
        self.lists.use(self.lists.on_disk, now)

    def _content(self) -> object:
        return tuple(self.cas.entries), set(self.cas.missing), self.lists.in_force

    def _build(self, pair: OwnPair | None) -> None:
        self.loaded: Loaded = load(self._make_context(self.settings), self.settings, pair, self.cas, self.lists)
        self._built_from, self._rebuild_at_pinned = self._content(), MAX_PINNED

    @contextmanager
    def _noting_failure(self) -> Iterator[None]:
        try:
            yield
        except TlsFilesError as failure:
            self.failures.append(failure)


def server_tls(settings: TlsSettings, beside: Tls | None = None) -> Tls:
    """`beside`: another side of the same member. They are reloaded together. Raises TlsFilesError."""
    return Tls(settings, server_context, beside)


def client_tls(settings: TlsSettings, beside: Tls | None = None) -> Tls:
    """Like `server_tls`."""
    return Tls(settings, client_context, beside)


class _Group:
    """The servers and clients of a member. They are reloaded together, because they may share a certificate."""

    def __init__(self) -> None:
        self._lock: Final = threading.Lock()
        """grpcio and the blocking client call `refresh` from their threads."""
        self.sides: Final[list[Tls]] = []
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
        waiting = self._waiting()
        for side in sides:
            side.use(waiting, now)
        failures = _failures_of(sides)
        for text, hint in failures.items():
            if text not in logged:
                fields = {"problem": text, "hint": hint}
                _log.error("failed to reload TLS files; keeping the previous ones", extra={"kv": fields})
        for side, signature in zip(sides, signatures, strict=True):
            side.conclude(signature)
        # A read error may pass without a change, and a certificate may become valid.
        retry_at_s = now + SETTLE_S if failures else math.inf
        settled_at_s = [at_s for each in sides for bundle in (each.cas, each.lists) for at_s in bundle.missing.values()]
        self._reload_at_s = min([retry_at_s, *settled_at_s])

    def _waiting(self) -> Waiting | None:
        peers = [each for each in self.sides if each.verifies_peers]
        changes = [
            Change(each.settings, each.loaded.pair, each.on_disk) for each in peers if each.loaded.pair and each.on_disk
        ]
        if not changes:
            return None
        cas = peers[0].cas
        return self._renewal.must_wait(tuple(cas.entries), tuple(cas.on_disk), changes)


def _failures_of(sides: Iterable[Tls]) -> dict[str, str]:
    """The hint for each text."""
    return {failure.text: failure.hint for each in sides for failure in each.failures}


def _signature(settings: TlsSettings) -> object:
    return tuple(file_signature(path) for path in settings.files)

"""Streaming encryption to public keys in the age format (age-encryption.org/v1), using pyrage.

No message here quotes a line of a key file or an argument that may be a private key.
"""

from __future__ import annotations

import io
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from queue import Queue
from typing import Any, Final, TypeAlias

Recipients: TypeAlias = tuple[str, ...]
"""Valid public keys, sorted. Empty: no encryption."""
Write: TypeAlias = Callable[[bytes], object]
"""Writes all of its argument."""

_MAGICS: Final = (b"age-encryption.org/", b"-----BEGIN AGE ENCRYPTED FILE-----")
HEAD_BYTES: Final = max(map(len, _MAGICS))
"""Number of leading bytes that `is_encrypted` needs."""
_PRIVATE: Final = "AGE-SECRET-KEY-"
_MAX_KEY_FILE_BYTES: Final = 1 << 20
_MAX_QUEUED_CHUNKS: Final = 4


class EncryptionError(Exception):
    """A key is missing, wrong or invalid, or the library is not installed. It says nothing about the data."""

    def __init__(self, text: str, hint: str) -> None:
        super().__init__(f"{text}. {hint}")
        self.text = text
        self.hint = hint


class CorruptCiphertext(Exception):
    """The file was truncated or modified."""


def is_encrypted(head: bytes) -> bool:
    return head.startswith(_MAGICS)


def _library() -> Any:
    try:
        import pyrage
    except ImportError:
        raise EncryptionError("encryption requires the pyrage package", "Install it with: pip install pyrage") from None
    return pyrage


# --- keys -------------------------------------------------------------------------------------------------------------


def read_recipients(values: Iterable[str]) -> Recipients:
    """Each value is a public key, or the path of a file of public keys. Raises EncryptionError."""
    hint = "Pass a public key (age1...) or a file with one key per line. `age-keygen -y FILE` prints the public key"
    found = set()
    for value in map(str.strip, values):
        if _PRIVATE in value.upper():
            raise EncryptionError("that is a private key", hint)
        is_key = not value or (value.startswith("age1") and value.isalnum())
        for where, line in [(repr(value), value)] if is_key else _key_lines(value, hint):
            if _PRIVATE in line.upper():
                raise EncryptionError(f"{where} is a private key", hint)
            try:
                found.add(str(_library().x25519.Recipient.from_str(line)))
            except _library().RecipientError:
                raise EncryptionError(f"{where} is not an age X25519 public key", hint) from None
    return tuple(sorted(found))


class Identities:
    """A possibly empty set of private keys."""

    def __init__(self, files: Sequence[str] = ()) -> None:
        """Raises EncryptionError."""
        hint = "Pass a file created by age-keygen; if it is protected by a passphrase, decrypt it first"
        if any(_PRIVATE in each.upper() for each in files):
            raise EncryptionError("that is a private key, not a file name", hint)
        self.files: Final = tuple(files)
        self._keys: Final[list[Any]] = []
        for where, line in (each for file in files for each in _key_lines(file, hint)):
            try:
                self._keys.append(_library().x25519.Identity.from_str(line))
            except _library().IdentityError:
                raise EncryptionError(f"{where} is not an age X25519 private key", hint) from None

    def can_decrypt(self, recipients: Recipients) -> bool:
        return not recipients or any(str(key.to_public()) in recipients for key in self._keys)

    def require(self, recipients: Recipients, name: str) -> None:
        """Raises EncryptionError unless one of the keys can decrypt `name`, which is encrypted to `recipients`."""
        if not self.can_decrypt(recipients):
            raise self._no_key(f"{name} is encrypted to {' and '.join(recipients)}")

    def decrypt(self, chunks: Iterable[bytes], write: Write, name: str) -> None:
        """The output is complete only if this returns. `name`: for messages.

        Raises EncryptionError, CorruptCiphertext, and any error of `chunks` or `write`."""
        if not self._keys:
            raise self._no_key(f"{name} is encrypted")
        library = _library()
        try:
            _Streams(chunks, write).run(library.decrypt_io, self._keys)
        except _LibraryFailure as failure:
            if "No matching keys" in str(failure):
                raise self._no_key(f"{name} is encrypted") from None
            raise CorruptCiphertext(f"{name} is corrupt: it was truncated or modified after its encryption") from None

    def _no_key(self, what: str) -> EncryptionError:
        if not self._keys:
            return EncryptionError(f"{what}, and no private key was given", "Pass the key file with --identity")
        return EncryptionError(
            f"{what}, and no private key in {' or '.join(self.files)} matches",
            "Pass the matching key file with --identity",
        )


NO_IDENTITIES: Final = Identities()


def _key_lines(file: str, hint: str) -> list[tuple[str, str]]:
    """(location, line) pairs, without comments and blank lines. There is at least one."""
    try:
        with Path(file).open("rb") as opened:
            data = opened.read(_MAX_KEY_FILE_BYTES)
    except OSError as failure:
        raise EncryptionError(f"cannot read {file!r}: {failure.strerror}", hint) from None
    text = data.decode("utf-8-sig", "replace")  # keys are ASCII and have a checksum; comments may be anything
    if "\0" in text:
        raise EncryptionError(
            f"{file} is not UTF-8 text: it has zero bytes, as UTF-16 does", f"Save it as UTF-8. {hint}"
        )
    lines = enumerate(map(str.strip, text.splitlines()), 1)
    found = [(f"line {number} of {file}", line) for number, line in lines if line and not line.startswith("#")]
    if not found:
        raise EncryptionError(f"{file} contains no key", hint)
    return found


# --- streams ----------------------------------------------------------------------------------------------------------


def encrypt(chunks: Iterable[bytes], write: Write, recipients: Recipients) -> None:
    """Propagates errors of `chunks` and `write`. The output is then truncated, and cannot be decrypted."""
    library = _library()
    _Streams(chunks, write).run(library.encrypt_io, [library.x25519.Recipient.from_str(each) for each in recipients])


class _LibraryFailure(Exception):
    """A failure in pyrage itself, as opposed to the input or the output."""


class _Streams:
    """The input and the output of one pyrage call. pyrage turns their exceptions into text and ignores an error in the
    last write, so a full disk would look like success. This class records them and re-raises them."""

    def __init__(self, chunks: Iterable[bytes], write: Write) -> None:
        self._chunks = filter(None, chunks)
        self._chunk = io.BytesIO()
        self._write = write
        self._failure: BaseException | None = None

    def run(self, function: Callable[..., None], keys: Sequence[Any]) -> None:
        try:
            function(self, self, keys)
        except Exception as failure:
            if self._failure is None:
                raise _LibraryFailure(str(failure)) from None
        if self._failure is not None:
            raise self._failure

    def read(self, size: int) -> bytes:
        try:
            if data := self._chunk.read(size):
                return data
            self._chunk = io.BytesIO(next(self._chunks, b""))
            return self._chunk.read(size)
        except BaseException as failure:
            self._failure = self._failure or failure
            raise

    def write(self, data: bytes) -> int:
        try:
            self._write(data)
        except BaseException as failure:
            self._failure = self._failure or failure
            raise
        return len(data)

    def flush(self) -> None:
        """pyrage calls it."""


class _Aborted(Exception):
    """The producer aborted."""


class Encryptor:
    """`encrypt` for a producer that pushes its data. pyrage pulls, so it runs in a thread. End with `finish` or
    `abort`."""

    def __init__(self, write: Write, recipients: Recipients) -> None:
        self._queue: Final[Queue[bytes | None]] = Queue(_MAX_QUEUED_CHUNKS)
        self._is_aborted = False
        self._failure: BaseException | None = None
        self._thread = threading.Thread(target=self._run, args=(write, recipients), name="encrypt", daemon=True)
        self._thread.start()

    def write(self, data: bytes) -> None:
        """Re-raises any error of the output."""
        if self._failure is not None:
            raise self._failure
        self._queue.put(data)

    def finish(self) -> None:
        """Re-raises any error of the output."""
        self._stop()
        if self._failure is not None:
            raise self._failure

    def abort(self) -> None:
        """Idempotent; does nothing after `finish`."""
        self._is_aborted = True
        self._stop()

    def _stop(self) -> None:
        if self._thread.is_alive():
            self._queue.put(None)
            self._thread.join()

    def _run(self, write: Write, recipients: Recipients) -> None:
        queued = iter(self._queue.get, None)
        try:
            encrypt(self._unless_aborted(queued), write, recipients)
        except BaseException as failure:
            self._failure = failure
            for _ in queued:  # the producer must not block on a full queue
                pass

    def _unless_aborted(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        yield from chunks
        if self._is_aborted:
            raise _Aborted

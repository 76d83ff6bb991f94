"""A bucket of S3-compatible storage as a target, through the library obstore.

Settings and credentials come from the environment only, so they never show up in a process list.
"""

from __future__ import annotations

import logging
import os
import random
import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar
from urllib.parse import quote

from raftkv.tools.backup.errors import BackupError, TargetError, TargetForbidden, TargetFull
from raftkv.tools.backup.targets.names import is_generation
from raftkv.tools.backup.targets.s3_failures import BadResponse, Failure, error_page, failure_of
from raftkv.tools.backup.targets.s3_listing import Lister, NoListing
from raftkv.tools.backup.targets.s3_settings import aws_variables, read_settings

if TYPE_CHECKING:
    from pathlib import Path

_log = logging.getLogger(__name__)

T = TypeVar("T")

_LOCATION: Final = re.compile(r"s3://(?!\.\.?(?:/|$))([^/\x00-\x1f]+)(?:/(.*))?")
"""The server decides which bucket names exist. But `.` and `..` would vanish from the URL, and never reach it."""
_PAGE: Final = re.compile(rb"\s*<(\?xml|!doctype|html|error)\b", re.IGNORECASE)
"""No file of a backup begins like this."""
TIMEOUT_S: Final = 60
"""For a whole request with its response."""
RANGE_BYTES: Final = 16 << 20
"""A large file is fetched in ranges of this size, so that no request times out and a retry is cheap."""
PART_BYTES: Final = 5 << 20
"""A large file is uploaded in parts of this size, for the same reasons. It is the minimum that S3 accepts."""
MAX_CONCURRENT_PARTS: Final = 2
"""Parts share the bandwidth. With more of them, all would time out on a slow link."""
MAX_PARTS: Final = 10_000
"""The limit of S3 for one object."""
RETRY_S: Final = 120.0
"""How long a read, or a part of an upload, is retried. Other writes fail immediately, and the service retries them."""
FIRST_BACKOFF_S: Final = 0.25
MAX_BACKOFF_S: Final = 8.0
MAX_BULK_DELETE: Final = 1000
"""The limit of S3 for one request."""
MAX_REJECTED_DELETES: Final = 10
"""After this many in a row, the remaining objects are probably locked too."""


class _Uploader(NamedTuple):
    store: Any
    multipart_store: Any
    """Only the library can retry a single part."""


class S3Target:
    def __init__(self, location: str, environ: Mapping[str, str] = os.environ) -> None:
        """Raises BackupError."""
        location = location.rstrip("\r\n")
        match = _LOCATION.fullmatch(location)
        if match is None:
            raise BackupError(f"{location!r} does not name a bucket", "Use s3://BUCKET/PREFIX")
        settings, bucket = read_settings(environ), quote(os.fsencode(match[1]), safe="")
        # A host name has no capitals, so the requests would go to another bucket.
        if settings.puts_bucket_in_host and not re.fullmatch(r"[a-z0-9._-]+", bucket):
            raise BackupError(
                f"the bucket {match[1]!r} cannot be part of a host name", "Unset AWS_VIRTUAL_HOSTED_STYLE_REQUEST"
            )
        try:
            import obstore
            from obstore.store import S3Store
        except ImportError as why:
            raise BackupError("S3 needs the obstore library", "Install it with: pip install obstore") from why
        self._secrets: Final = settings.secrets
        self._location: Final = location.rstrip("/")
        self._library: Final[Any] = obstore
        self._has_responded = False
        """Until then a failed connection means a wrong address rather than an outage, and is not retried."""
        options: Any = {"timeout": timedelta(seconds=TIMEOUT_S), "allow_http": settings.is_plain_http}
        if settings.ca_bundle is not None:
            options["root_certificate"] = settings.ca_bundle
        prefix = (match[2] or "").strip("/")
        store: Callable[..., Any] = partial(S3Store, bucket, prefix=prefix or None)
        # These retries only bridge a connection that the server has closed while it was idle.
        few = {"max_retries": 2, "retry_timeout": timedelta(seconds=10)}
        many = {"max_retries": 100, "retry_timeout": timedelta(seconds=RETRY_S)}

        def opened(retries: Any, more_options: Any = None, **defaults: str) -> Any:
            variables = defaults | settings.variables
            if retries is many and "AWS_CHECKSUM_ALGORITHM" in variables and settings.customer_key_headers:
                # Completing an upload with checksums needs the key of SSE-C, and obstore omits it there.
                more_options = {"default_headers": settings.customer_key_headers}
            with _aws_variables(variables):
                return store(retry_config=retries, client_options=options | (more_options or {}))

        def signed(query: str) -> str:
            try:
                signer = store(config=settings.signing(bucket, query), retry_config=few, client_options=options)
                return str(self._library.sign(signer, "GET", "-", timedelta(minutes=15))).partition("#")[0]
            except obstore.exceptions.BaseError as why:
                if (failure := failure_of(why, self._secrets)).is_transient:  # of the service that issues credentials
                    raise
                raise NoListing(failure.text) from None

        self._lister: Lister | None = Lister(prefix, signed, settings.ca_bundle, TIMEOUT_S)
        try:
            self._store: Final = opened(few)
            self._single_delete_store: Final = opened(few, AWS_DISABLE_BULK_DELETE="true")
            # A whole file may take any time. The library would resume it with a range.
            self._stream_store: Final = opened(
                {"max_retries": 0}, {"timeout": "1y", "read_timeout": options["timeout"]}
            )
            summed = _Uploader(*(opened(each, AWS_CHECKSUM_ALGORITHM="SHA256") for each in (few, many)))
            # Not for multipart uploads: it would also be on their requests that have no checksum.
            named = {"default_headers": {"x-amz-sdk-checksum-algorithm": "SHA256"}}
            self._uploaders = [
                _Uploader(self._store, opened(many)),
                summed,
                summed._replace(store=opened(few, named, AWS_CHECKSUM_ALGORITHM="SHA256")),
            ]
            """Object Lock requires one or two checksum headers, which some servers reject. The last uploader that
            succeeded comes first."""
        except ValueError as why:
            text = failure_of(why, self._secrets).text
            raise BackupError(f"{location!r} cannot be a target: {text}", "Change its prefix") from None
        except obstore.exceptions.BaseError as why:
            raise BackupError(f"an AWS_* variable is invalid: {failure_of(why, self._secrets).text}") from None

    def __str__(self) -> str:
        return self._location

    def claim(self) -> None:
        """Two services do no harm: they write the same log, and their files are interchangeable."""

    def names(self) -> list[str]:
        paths = self._retried("list", self._list)
        return sorted(
            {each for each in paths if re.fullmatch("[^/]+/[^/]+", each) and is_generation(each.split("/")[0])}
        )

    def _list(self) -> list[str]:
        """If the lister gets no response, obstore shows whether the server is at fault, or only that route: a policy
        may forbid presigned URLs, for example."""
        if not self._has_responded:
            self._connect()
        lister, is_second_try = self._lister, False
        while lister is not None:
            try:
                return lister.paths()
            except NoListing as why:
                self._list_unchecked()
                if lister.has_worked:
                    raise BadResponse(f"a presigned request failed: {why}", is_transient=True) from None
                if is_second_try:
                    _log.warning("cannot list %s with a presigned URL (%s), so a cut listing goes unnoticed", self, why)
                    lister = self._lister = None
                is_second_try = True
        return self._list_unchecked()

    def _connect(self) -> None:
        """Any response will do. The lister accepts certificates that obstore rejects, so without this a listing would
        succeed, and the first upload fail only after minutes of retries."""
        try:
            self._library.get(self._store, "connection-check")
        except (self._library.exceptions.BaseError, OSError) as error:
            if "HTTP error" in str(error):
                raise
        self._has_responded = True

    def _list_unchecked(self) -> list[str]:
        """Objects of other programs are avoided, not just filtered: there may be millions, and obstore rejects a whole
        page for one key with `//`, `..` or a control character."""
        try:
            directories = self._library.list_with_delimiter(self._store)["common_prefixes"]
            listings = [self._library.list(self._store, each) for each in filter(is_generation, directories)]
        except self._library.exceptions.InvalidPathError:
            listings = [self._library.list(self._store, offset="0")]  # PREFIX//x and PREFIX/./x sort before that
        return [str(each["path"]) for listing in listings for page in listing for each in page]

    def put(self, name: str, data: bytes | Path) -> None:
        uploaders, reasons = self._uploaders, []
        for uploader in uploaders:
            failure = self._attempt(partial(self._upload, uploader, name, data))
            if failure is None:
                self._uploaders = sorted(uploaders, key=lambda each: each is not uploader)
                return
            reasons.append(failure.text)
            if failure.is_full or not failure.is_unsupported:
                break
        assert failure is not None
        raise self._error("write to", failure._replace(text="; with other headers, ".join(dict.fromkeys(reasons))))

    def _upload(self, uploader: _Uploader, name: str, data: bytes | Path) -> None:
        size_bytes = len(data) if isinstance(data, bytes) else data.stat().st_size
        part_bytes = max(PART_BYTES, size_bytes // MAX_PARTS + 1)
        store = uploader.multipart_store if size_bytes > part_bytes else uploader.store
        self._library.put(store, name, data, chunk_size=part_bytes, max_concurrency=MAX_CONCURRENT_PARTS)

    def get(self, name: str) -> bytes:
        return b"".join(self.chunks(name))

    def chunks(self, name: str, start: int = 0) -> Iterator[bytes]:
        size_bytes, whole = self._retried("read", partial(self._get_if_small, name))
        if whole is not None:
            yield whole[start:]
            return
        download: Iterator[bytes] = iter(())

        def next_chunk() -> bytes:
            nonlocal download
            if chunk := next(download, b""):
                return chunk
            download = self._download(name, start, size_bytes)  # the first one, or the last one has failed
            return next(download)

        while start < size_bytes:
            chunk = self._retried("read", next_chunk)
            start += len(chunk)
            yield chunk

    def _download(self, name: str, start: int, size_bytes: int) -> Iterator[bytes]:
        try:
            while start < size_bytes:
                end = min(start + RANGE_BYTES, size_bytes)
                chunk = bytes(self._library.get_range(self._store, name, start=start, end=end))
                if len(chunk) != end - start:
                    raise error_page(chunk, "the range")
                yield chunk
                start = end
            return
        except self._library.exceptions.BaseError as error:
            if "non-partial response" not in str(error):
                raise
        # With status 200, rclone sends the range and others the whole file. obstore does not show which it is.
        response = self._library.get(self._stream_store, name)
        if response.meta["size"] != size_bytes:
            raise error_page(b"", "the file")
        for chunk in response.stream(RANGE_BYTES):
            if start < len(chunk):
                yield bytes(chunk)[start:]
            start = max(0, start - len(chunk))

    def _get_if_small(self, name: str) -> tuple[int, bytes | None]:
        """Size and content. Not with HEAD: its response has no body, and so no error code."""
        response = self._library.get(self._store, name)
        self._has_responded = True
        size_bytes = response.meta["size"]
        if size_bytes > RANGE_BYTES:
            return size_bytes, None
        content = bytes(response.bytes())
        if _PAGE.match(content):  # the file would count as corrupt, and a restore or the retention go on without it
            raise error_page(content, "the file")
        return size_bytes, content

    def delete(self, names: Iterable[str]) -> None:
        """Continues after an object that is locked, and raises the first failure at the end."""
        paths, failures = list(names), []
        for at in range(0, len(paths), MAX_BULK_DELETE):
            failure = self._attempt(partial(self._library.delete, self._store, paths[at : at + MAX_BULK_DELETE]))
            if failure is None:
                continue
            if not failure.is_partial:  # servers without bulk delete reject it with all kinds of errors
                failures += self._delete_each(paths[at:])
                break
            failures.append(failure)
        if failures:
            raise self._error("delete from", failures[0])

    def _delete_each(self, paths: Iterable[str]) -> list[Failure]:
        failures, in_a_row = [], 0
        for path in paths:
            failure = self._attempt(partial(self._library.delete, self._single_delete_store, path))
            if failure is None or failure.is_missing:
                in_a_row = 0
                continue
            failures.append(failure)
            in_a_row += 1
            if in_a_row == MAX_REJECTED_DELETES or failure.is_network or failure.is_transient:
                break
        return failures

    def _retried(self, doing: str, request: Callable[[], T]) -> T:
        """Exponential backoff with jitter. Not the library's, which is silent, cannot be interrupted, and would also
        retry a wrong address or an untrusted certificate."""
        deadline_s, backoff_s = time.monotonic() + RETRY_S, FIRST_BACKOFF_S
        results: list[T] = []
        while (failure := self._attempt(lambda: results.append(request()))) is not None:
            if not self._is_retryable(failure) or time.monotonic() >= deadline_s:
                raise self._error(doing, failure)
            if backoff_s == FIRST_BACKOFF_S:
                _log.warning("cannot %s %s: %s. Retrying for up to %.0f s", doing, self, failure.text, RETRY_S)
            time.sleep(random.uniform(backoff_s / 2, backoff_s))
            backoff_s = min(2 * backoff_s, MAX_BACKOFF_S)
        return results[0]

    def _is_retryable(self, failure: Failure) -> bool:
        return failure.is_transient or (failure.is_network and self._has_responded)

    def _attempt(self, request: Callable[[], object]) -> Failure | None:
        """Make a request. Returns why it failed, or None."""
        try:
            request()
        except BaseException as error:
            # A Rust panic is not an Exception, and its class cannot be imported.
            is_panic = type(error).__name__ == "PanicException"
            if not (is_panic or isinstance(error, self._library.exceptions.BaseError | OSError | BadResponse)):
                raise
            return failure_of(error, self._secrets)
        self._has_responded = True
        return None

    def _error(self, doing: str, failure: Failure) -> TargetError:
        kind = TargetFull if failure.is_full else TargetForbidden if failure.is_forbidden else TargetError
        return kind(f"cannot {doing} {self}: {failure.text}", failure.hint)


@contextmanager
def _aws_variables(variables: Mapping[str, str]) -> Iterator[None]:
    """obstore reads the environment when a store is created, and arguments cannot unset what it finds there. It is left
    cleaned for the stores that sign listings: by then other threads run, so it must not change."""
    saved = {name: os.environ.pop(name) for name in list(os.environ) if name.startswith("AWS_")}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables:
            del os.environ[name]
        os.environ.update(aws_variables(saved))

"""A bucket of S3-compatible storage as a target, through boto3.

Settings and credentials come from the environment only, so they never show up in a process list.
"""

from __future__ import annotations

import io
import logging
import os
import random
import re
import time
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from boto3.s3.transfer import TransferConfig
from botocore.exceptions import ClientError

from raftkv.tools.backup.errors import BackupError, TargetError
from raftkv.tools.backup.targets.names import is_generation
from raftkv.tools.backup.targets.s3_client import make_client
from raftkv.tools.backup.targets.s3_failures import Failure, failure_of, unexpected
from raftkv.tools.backup.targets.s3_settings import Settings

if TYPE_CHECKING:
    from pathlib import Path

_log = logging.getLogger(__name__)

_PAGE: Final = re.compile(rb"\s*<(\?xml|!doctype|html|error)\b", re.IGNORECASE)
"""No file of a backup begins like this."""
_TRANSFER: Final = TransferConfig(max_concurrency=2, preferred_transfer_client="classic")
"""A file above 8 MiB is uploaded in parts. They share the bandwidth with the log, which must not fall behind."""
CHUNK_BYTES: Final = 1 << 20
RETRY_S: Final = 120.0
"""How long a read, or an upload in parts, is retried without progress."""
SHORT_RETRIES: Final = 2
"""For other writes. The service reports their failure, and repeats them."""
FIRST_BACKOFF_S: Final = 0.25
MAX_BACKOFF_S: Final = 8.0
CONCURRENT_DELETES: Final = 10
"""Each object takes a request, because not every server has bulk deletes."""


class S3Target:
    def __init__(self, location: str, environ: Mapping[str, str] = os.environ) -> None:
        """Raises BackupError."""
        self._location: Final = location.rstrip("\r\n").rstrip("/")
        bucket, _, prefix = location.rstrip("\r\n").removeprefix("s3://").partition("/")
        prefix = prefix.strip("/")
        segments = [bucket, *prefix.split("/")] if prefix else [bucket]
        if {"", ".", ".."} & set(segments) or re.search("[\x00-\x1f\ud800-\udfff]", self._location):
            raise BackupError(
                f"{location!r} cannot be a target", "Use s3://BUCKET/PREFIX, without //, . or .. and control characters"
            )
        self._bucket: Final = bucket
        self._prefix: Final = prefix and f"{prefix}/"
        self._settings: Final = Settings(environ)
        self._has_responded = False
        """Until then a failed connection means a wrong address rather than an outage, and is not retried."""
        try:
            self._client: Final = make_client(self._settings, bucket)
        except BackupError:
            raise
        except Exception as error:
            raise self._error("use", failure_of(error)) from None
        self._client.meta.events.register("before-parse.s3", self._note_response)
        self._client.meta.events.register("needs-retry.s3", self._retry_write)

    def __str__(self) -> str:
        return self._location

    def claim(self) -> None:
        """Two services do no harm: they write the same log, and their files are interchangeable."""

    def names(self) -> list[str]:
        """Objects of other programs are avoided, not just filtered: there may be millions."""
        directories = self._list("CommonPrefixes", "Prefix", Prefix=self._prefix, Delimiter="/")
        generations = [each for each in directories if is_generation(each.removesuffix("/"))]
        paths = {path for each in generations for path in self._list("Contents", "Key", Prefix=self._prefix + each)}
        return sorted(each for each in paths if re.fullmatch("[^/]+/[^/]+", each))

    def _list(self, entries: str, field: str, **query: str) -> list[str]:
        pauses = _pauses()
        while True:
            try:
                pages = list(self._client.get_paginator("list_objects_v2").paginate(Bucket=self._bucket, **query))
                if pages[-1].get("IsTruncated") is not False:  # a restore would silently end early
                    raise unexpected(b"", "a whole listing")
                return [each[field].removeprefix(self._prefix) for page in pages for each in page.get(entries, ())]
            except Exception as error:
                self._pause_or_raise("list", failure_of(error), pauses)

    def put(self, name: str, data: bytes | Path) -> None:
        try:
            with io.BytesIO(data) if isinstance(data, bytes) else data.open("rb") as file:
                self._client.upload_fileobj(
                    file, self._bucket, self._prefix + name, self._settings.customer_key, Config=_TRANSFER
                )
        except Exception as error:
            raise self._error("write to", failure_of(error)) from None

    def get(self, name: str) -> bytes:
        return b"".join(self.chunks(name))

    def chunks(self, name: str) -> Iterator[bytes]:
        request = {"Bucket": self._bucket, "Key": self._prefix + name, **self._settings.customer_key}
        done_bytes, version, pauses = 0, None, _pauses()
        while True:
            try:
                response = self._client.get_object(**request)
                with closing(response["Body"]) as body:
                    # The status tells nothing: rclone sends a range with 200, and other servers the whole file.
                    found = re.match(r"bytes (\d+)-", response.get("ContentRange", ""))
                    at, length = int(found[1]) if found else 0, response.get("ContentLength")
                    chunk = body.read(CHUNK_BYTES)
                    # An error page would count as a corrupt file, and a restore or the retention go on without it.
                    if length is None or at > done_bytes or (at == 0 and _PAGE.match(chunk)):
                        raise unexpected(chunk, "the file")
                    if done_bytes and version != (at + length, response.get("ETag")):
                        raise unexpected(chunk, "the rest of the file")
                    version = (at + length, response.get("ETag"))
                    while chunk:
                        if new := chunk[done_bytes - at :]:
                            done_bytes, pauses = done_bytes + len(new), _pauses()
                            request["Range"] = f"bytes={done_bytes}-"
                            yield new
                        at, chunk = at + len(chunk), body.read(CHUNK_BYTES)
                return
            except Exception as error:
                self._pause_or_raise("read", failure_of(error), pauses)

    def delete(self, names: Iterable[str]) -> None:
        """Continues after an object that is locked, and raises the first failure at the end."""
        left, failures = iter(names), list[Failure]()
        with ThreadPoolExecutor(CONCURRENT_DELETES) as threads:
            while batch := list(islice(left, CONCURRENT_DELETES)):
                failed = [each for each in threads.map(self._delete, batch) if each]
                failures += failed
                if len(failed) == len(batch):  # the remaining ones would probably fail too
                    break
        if failures:
            raise self._error("delete from", failures[0])

    def _delete(self, name: str) -> Failure | None:
        try:
            self._client.delete_object(Bucket=self._bucket, Key=self._prefix + name)
        except Exception as error:
            if (failure := failure_of(error)).code != "NoSuchKey":
                return failure
        return None

    def _note_response(self, **_: object) -> None:
        self._has_responded = True

    def _retry_write(
        self,
        operation: Any,
        request_dict: dict[str, Any],
        response: Any,
        caught_exception: Exception | None,
        **_: object,
    ) -> float | None:
        """The seconds after which boto3 repeats this request. Only it can repeat a single part of an upload."""
        if request_dict["method"] == "GET" or (response and response[0].status_code < 300):
            return None
        failure = failure_of(caught_exception or ClientError(response[1], operation.name))
        retries = None if operation.name in ("UploadPart", "CompleteMultipartUpload") else SHORT_RETRIES
        pauses: Iterator[float] = request_dict["context"].setdefault("pauses", islice(_pauses(), retries))
        return next(pauses, None) if self._is_retryable(failure) else None

    def _pause_or_raise(self, doing: str, failure: Failure, pauses: Iterator[float]) -> None:
        error = self._error(doing, failure)
        if not self._is_retryable(failure) or (pause_s := next(pauses, None)) is None:
            raise error from None
        if pause_s <= FIRST_BACKOFF_S:
            _log.warning("%s. Retrying for up to %.0f s", error.text, RETRY_S)
        time.sleep(pause_s)

    def _is_retryable(self, failure: Failure) -> bool:
        """Unlike in boto3's own policy, a wrong address or an untrusted certificate is not."""
        return failure.is_transient or (failure.is_network and self._has_responded)

    def _error(self, doing: str, failure: Failure) -> TargetError:
        return failure.error(f"{doing} {self}", self._settings.secrets)


def _pauses() -> Iterator[float]:
    """Exponential backoff with jitter, for RETRY_S from the first pause."""
    deadline_s, backoff_s = time.monotonic() + RETRY_S, FIRST_BACKOFF_S
    while time.monotonic() < deadline_s:
        yield random.uniform(backoff_s / 2, backoff_s)
        backoff_s = min(2 * backoff_s, MAX_BACKOFF_S)

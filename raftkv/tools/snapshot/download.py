"""`snapshot save` from a running cluster: chooses a member that is up to date, and downloads its snapshot.

A member is up to date if it has served a linearizable read. The snapshot is then requested over the same connection, so
it has every write that was acknowledged before the command started.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from contextlib import AsyncExitStack, aclosing
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from raftkv.client import AsyncClient, EtcdError, PermissionDenied, Refused, Unavailable
from raftkv.client._errors import TEXT_LEARNER, cause_in, is_absent, is_sent_away
from raftkv.client._methods import QUOTA_LIST
from raftkv.client._starting import not_waiting_for_start
from raftkv.errors import StartError, UsageError
from raftkv.pb import quota_pb2
from raftkv.rpc.causes import TEXT_UNCONFIRMED, Cause
from raftkv.rpc.codes import Code
from raftkv.state.etcdfiles.bbolt.writer import file_start
from raftkv.tools.remedies import described, remedy

if TYPE_CHECKING:
    from raftkv.config.urls import Url
    from raftkv.storage.backend.snapshot.snapshot_file import Progress, SnapshotWriter

REQUEST_S: Final = 5.0
"""How long a member has to confirm that it is current, without --command-timeout."""
HEAD_START_S: Final = 1.0
"""How long a member is preferred to those that come after it in --endpoints."""
RETRY_S: Final = 0.25
"""The pause between two attempts while no member is listening."""

_UNAVAILABLE: Final = (
    "Check that the member is running, that this is its client URL (port 2379 by default), and http or https"
)
_NEEDS_ROOT: Final = "With authentication enabled, only the root user can save a snapshot: --user root"
_LEARNER: Final = (
    "A learner cannot confirm that it is current: use a voting member, or add --allow-stale to save what it has"
)
_NO_QUORUM: Final = (
    "Only a member that reaches a majority can confirm that it is current: add more members to --endpoints. If the "
    "majority is lost, add --allow-stale to save what a member has"
)
_STARTING: Final = "Wait until the member serves. If the majority is lost, stop it and save with --data-dir"
_NO_LOGIN: Final = (
    "A password login needs a voting member that reaches a majority. Use root's client certificate, or stop the member "
    "and save with --data-dir"
)


class Saved(NamedTuple):
    size_bytes: int
    warning: str
    """Empty if the member was current."""
    dropped_quotas: int = 0
    """Quotas that the snapshot lacks, because it has etcd's format."""


class _Source(NamedTuple):
    """A member that responds."""

    url: Url
    client: AsyncClient
    revision: int
    why_stale: str
    """Why it could not confirm that it is current; empty if it did."""


class OnlineSave:
    """One run of the command."""

    def __init__(
        self,
        targets: Mapping[Url, dict[str, Any]],
        open_writer: Callable[[], SnapshotWriter],
        progress: Progress | None,
        *,
        own_format: bool,
        allow_stale: bool,
        timeout_s: float | None,
    ) -> None:
        """`targets`: member -> the arguments of its client. `open_writer` is called for each download.
        `timeout_s`: for everything; None: no limit."""
        self._targets = targets
        first = next(iter(targets.values()))
        self._dial_timeout_s: float = first["connect_timeout"] or 0.0
        self._logs_in = first["user"] is not None
        self._open_writer = open_writer
        self._progress = progress
        self._own_format = own_format
        self._allow_stale = allow_stale
        self._timeout_s = timeout_s
        self._failures: dict[Url, EtcdError] = {}
        self._downloading: Url | None = None
        self._clients = AsyncExitStack()

    async def run(self) -> Saved:
        """Raises StartError, CorruptionError, OSError; no file is left then."""
        limit = asyncio.timeout(self._timeout_s)
        waits_until = time.monotonic() + (self._timeout_s or self._dial_timeout_s or REQUEST_S)
        try:
            async with limit:
                while (saved := await self._save()) is None:
                    if not all(map(is_absent, self._failures.values())) or time.monotonic() + RETRY_S > waits_until:
                        break
                    await asyncio.sleep(RETRY_S)
                else:
                    return saved
        except TimeoutError:
            if not limit.expired():
                raise
            if self._downloading is not None:
                raise StartError(
                    f"the snapshot of {self._downloading.address} did not finish within --command-timeout",
                    "Raise it, or omit both it and ETCDCTL_COMMAND_TIMEOUT to download without a time limit",
                ) from None
        raise self._error()

    async def _save(self) -> Saved | None:
        """Try each member once."""
        async with self._clients, aclosing(self._sources()) as sources:
            async for source in sources:
                dropped_quotas = 0 if self._own_format else await _count_quotas(source)
                size_bytes = await self._download(source)
                if size_bytes is not None:
                    return Saved(size_bytes, _warning(source), dropped_quotas)
        return None

    async def _sources(self) -> AsyncGenerator[_Source]:
        """Best first. All members are queried concurrently, so that one that hangs does not delay the others."""
        checks = [asyncio.ensure_future(self._confirm(url)) for url in self._targets]
        try:
            while checks:
                await asyncio.wait(checks[:1], timeout=min(HEAD_START_S, self._request_s / 4))
                done, _ = await asyncio.wait(checks, return_when=asyncio.FIRST_COMPLETED)
                first = min(done, key=checks.index)
                checks.remove(first)
                if (source := first.result()) is not None:
                    yield source
        finally:
            for check in checks:
                check.cancel()
        if self._allow_stale:
            stale = await asyncio.gather(*map(self._unconfirmed, self._targets))
            for source in sorted(filter(None, stale), key=lambda each: -each.revision):
                yield source

    @property
    def _request_s(self) -> float:
        """For one read. A stale save may wait for three of them before its download."""
        default_s = REQUEST_S + self._dial_timeout_s
        if self._timeout_s is None:
            return default_s
        return min(default_s, self._timeout_s / 6) if self._allow_stale else self._timeout_s * 0.9

    async def _confirm(self, url: Url) -> _Source | None:
        try:
            return await self._read(url, self._targets[url], why_stale="")
        except EtcdError as failure:
            self._failures[url] = failure
            return None

    async def _unconfirmed(self, url: Url) -> _Source | None:
        """The member with whatever it has, if it lacks a majority or is a learner."""
        why = self._failures[url]
        if is_absent(why) or not (isinstance(why, Unavailable) or _is_learner_error(why)):
            return None
        # A login needs a majority too, but authentication may be off, or a certificate may do.
        arguments = self._targets[url]
        for attempt in (arguments, arguments | {"user": None, "password": None}) if self._logs_in else (arguments,):
            try:
                return await self._read(url, attempt, why_stale=described(why))
            except EtcdError as failure:
                if not self._logs_in:
                    self._failures[url] = failure
        return None

    async def _read(self, url: Url, arguments: dict[str, Any], why_stale: str) -> _Source:
        """Raises EtcdError, UsageError."""
        try:
            client = AsyncClient(**dict[str, Any](arguments, timeout=self._request_s))
        except ValueError as error:
            raise UsageError(str(error)) from None
        await self._clients.enter_async_context(not_waiting_for_start(client))
        if why_stale:  # a member that does not serve still tells its status
            revision = (await client.maintenance.status()).header.revision
        else:
            revision = (await client.range(b"\0", count_only=True)).header.revision
        return _Source(url, client, revision, why_stale)

    async def _download(self, source: _Source) -> int | None:
        """The size of the store. None: it failed, and another member may be tried."""
        self._downloading = source.url
        writer = self._open_writer()
        try:
            maintenance, is_stale = source.client.maintenance, bool(source.why_stale)
            async with aclosing(
                maintenance.snapshot_chunks(own_format=self._own_format, allow_stale=is_stale)
            ) as chunks:
                async for chunk in chunks:
                    if not (self._own_format or writer.written_bytes or _may_be_etcd_format(chunk.blob)):
                        raise Refused(
                            "this member runs an older release, which cannot write a snapshot in etcd's format; "
                            "upgrade it, or save the snapshot without --format=etcd"
                        )
                    writer.write(chunk.blob)
                    if self._progress is not None:
                        self._progress(writer.written_bytes, writer.written_bytes + chunk.remaining_bytes)
            return writer.finish()
        except EtcdError as failure:
            if writer.is_stream and writer.written_bytes:
                raise StartError(
                    f"the snapshot of {source.url.address} was interrupted: {described(failure)}",
                    "The output is incomplete: discard it, and run the command again",
                ) from failure
            self._failures[source.url] = failure
            self._downloading = None
            return None
        finally:
            writer.discard()

    def _error(self) -> StartError:
        timed_out = Unavailable("no response within --command-timeout", Code.DEADLINE_EXCEEDED)
        failures = {url: self._failures.get(url, timed_out) for url in self._targets}
        reasons = "; ".join(f"from {url.address}: {described(why)}" for url, why in failures.items())
        return StartError(f"cannot save a snapshot {reasons}", self._hint(failures.values()))

    def _hint(self, failures: Iterable[EtcdError]) -> str:
        """For the members that respond, if there are any."""
        hints = [self._hint_for(each) for each in failures]
        return next((each for each in hints if each != _UNAVAILABLE), _UNAVAILABLE)

    def _hint_for(self, failure: EtcdError) -> str:
        if isinstance(failure, PermissionDenied) or failure.text.startswith("auth: "):  # etcd's code for it is UNKNOWN
            return _NEEDS_ROOT
        if _is_learner_error(failure) or _lacks_quorum(failure) or is_sent_away(failure):
            if not self._allow_stale:
                return _LEARNER if _is_learner_error(failure) else _NO_QUORUM
            if self._logs_in:
                return _NO_LOGIN
        if cause_in(failure) is Cause.STARTING:
            return _STARTING
        if cause_in(failure).is_tls_failure or cause_in(failure) is Cause.TLS_DROPPED:
            return remedy(failure.text) or _UNAVAILABLE
        return _UNAVAILABLE if isinstance(failure, Unavailable) else remedy(failure.text)


async def _count_quotas(source: _Source) -> int:
    """0 if the member cannot tell: it may be etcd, or lack a majority."""
    if source.why_stale:
        return 0
    try:
        response = await source.client.call(QUOTA_LIST.name, quota_pb2.QuotaListRequest(), QUOTA_LIST.response)
    except EtcdError:
        return 0
    return len(response.quotas)


def _may_be_etcd_format(first_chunk: bytes) -> bool:
    """0.1.0 ignores the requested format, and its file would pass for one that etcd can restore."""
    return not first_chunk or first_chunk.startswith(file_start())


def _is_learner_error(failure: EtcdError) -> bool:
    return failure.text == TEXT_LEARNER


def _lacks_quorum(failure: EtcdError) -> bool:
    """A member that has not noticed yet that it is partitioned lets the read time out."""
    return failure.code is Code.DEADLINE_EXCEEDED or (
        isinstance(failure, Unavailable) and failure.text.startswith(("etcdserver: ", TEXT_UNCONFIRMED))
    )


def _warning(source: _Source) -> str:
    if not source.why_stale:
        return ""
    return (
        f"warning: the snapshot may lack acknowledged writes: {source.url.address} was at revision {source.revision}, "
        f"and could not confirm that it is current ({source.why_stale})"
    )

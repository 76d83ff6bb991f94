"""Opens a member's data directory. If it is corrupt, repairs it first: from a peer's snapshot, or else from the
records that still verify.

Every repair takes this route. A running member that finds corruption only calls `record`, and starts again.
"""

from __future__ import annotations

import asyncio
import errno
import logging
from contextlib import closing, suppress
from functools import partial
from shlex import join
from typing import TYPE_CHECKING, Final

from raftkv.config.bootstrap import verify_bootstrap
from raftkv.errors import StartError
from raftkv.observability.progress_log import ProgressLog
from raftkv.raft.types import NOBODY
from raftkv.rpc.codes import Code, RpcError
from raftkv.server.bootstrap.data_dir import CorruptData, DirectoryLock, boot, convert_store
from raftkv.server.bootstrap.etcd_data import reject_etcd_data
from raftkv.server.bootstrap.force_new_cluster import should_force
from raftkv.server.bootstrap.initial_cluster import fetch_members
from raftkv.server.bootstrap.lost_member import LostMember
from raftkv.server.bootstrap.peer_check import reject_if_peers_running
from raftkv.server.conditions import Condition, Conditions
from raftkv.server.errors import Corrupt, CorruptWal, as_corrupt
from raftkv.server.repair.conflict import clear_conflict, reject_conflict, reject_split
from raftkv.server.repair.history import read_history
from raftkv.server.repair.identity import (
    directory_flags,
    known_peer_urls,
    read_identity,
    reject_skipped_release,
    wal_location,
)
from raftkv.server.repair.marker import clear_marker, read_marker, write_marker
from raftkv.server.repair.rebuild import is_wal_lost, open_rebuild
from raftkv.server.repair.salvage import SelfSalvage
from raftkv.server.repair.salvage_decision import Decision
from raftkv.server.repair.survey import NoQuorum, Unrepairable
from raftkv.server.repair.threads import run_detached
from raftkv.server.transport.protocol import REPAIR_NOTICE_INTERVAL_S
from raftkv.storage.backend.errors import CorruptionError, NoSpaceError
from raftkv.storage.backend.integrity.check import check_directory
from raftkv.storage.upgrade.conversion import has_old_store
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import exists, is_directory
from raftkv.system.remedies import FULL_ERRNOS, remedy_for

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from raftkv.config.model import Config
    from raftkv.pb import peer_pb2
    from raftkv.rpc.service import Service
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.bootstrap.data_dir import Booted
    from raftkv.server.bootstrap.initial_cluster import InitialCluster
    from raftkv.server.repair.rebuild import Rebuild, Rebuilt

_log = logging.getLogger(__name__)

MAX_REPAIRS_PER_START: Final = 3
"""If the files are corrupt again and again before the member has even started, the disk is broken."""
RETRY_S: Final = (0.1, 5.0)
"""The first and the longest wait after all peers were tried."""
_FREE_SPACE: Final = "Free disk space for a second copy of the store and start it again, or salvage it to another disk"


def record(config: Config, found: Corrupt, *, has_peers: bool) -> None:
    """Make the corruption that a running member has found durable. Blocks. If this returns, the member should start
    again in order to repair itself; otherwise it raises StartError."""
    try:
        write_marker(config.data_dir, found)
    except OSError as failure:
        hint = ". ".join(filter(None, (remedy_for(failure), _hint(config, has_peers=has_peers))))
        raise StartError(f"{found}. That cannot be recorded in the data directory: {failure}", hint) from failure
    if not config.auto_repair:
        raise StartError(str(found), _hint(config, has_peers=has_peers))


class Startup:
    def __init__(
        self,
        config: Config,
        tls: Tls | None = None,
        on_busy: Callable[[], Awaitable[None]] | None = None,
        serve_peers: Callable[[Service], Awaitable[None]] | None = None,
    ) -> None:
        """`tls`: for calling members over https. `on_busy` is called before work that may take minutes. `serve_peers`
        is called after that, at most once, with a service for the peer URLs until `open` returns."""
        self._config = config
        self._tls = tls
        self._on_busy = on_busy
        self._serve_peers = serve_peers
        self.activity = ""
        """The reason why the member is not serving. It has no paths or keys, because probes need no login."""
        self.conditions: Final = Conditions()
        self.history = read_history(config.data_dir)
        self._has_converted = False

    @property
    def is_repairing(self) -> bool:
        return Condition.REPAIRING in self.conditions

    async def open(self, *, crashed: bool = False) -> Booted:
        """`crashed`: a fault killed the last process, so the store is verified before it is opened. May be
        cancelled. Raises StartError."""
        await reject_skipped_release(self._config.data_dir, self._tls)
        for repairs in range(MAX_REPAIRS_PER_START):
            try:
                return await self._open(verify=crashed or repairs > 0)
            except CorruptData as error:
                await self._repair(error.found)
        return await self._open(verify=True)

    async def _open(self, *, verify: bool) -> Booted:
        config = self._config
        reject_etcd_data(config.data_dir, config.wal_dir)
        has_data = config.has_data()
        try:
            reject_split(config)
            if not should_force(config):
                reject_conflict(config)
            if not has_data and is_wal_lost(config.data_dir, config.wal_dir, read_identity(config.data_dir)):
                raise CorruptData(CorruptWal(f"the WAL in {config.wal_dir} is missing"))
            if has_data:
                marked = read_marker(config.data_dir)
                # Without peers, files that verify are the best there is: memory was at fault, or they were put back.
                if marked is not None and self._peer_urls() and not should_force(config):
                    raise CorruptData(marked)
                verify = verify or marked is not None or should_force(config)
                if verify:
                    await self._verify()
                if has_old_store(MemberPaths(config.data_dir).store):
                    await self._convert()
            else:
                verify_bootstrap(config)
            if should_force(config):
                await reject_if_peers_running(config, self._tls)
            paths = MemberPaths(config.data_dir)
            if has_data or exists(paths.founder):
                initial = None
            elif (initial := await self._find_cluster_as_lost()) is None:
                return await self._open(verify=verify)
            booted = boot(config, initial)
            paths.replacing.unlink(missing_ok=True)
            paths.founder.unlink(missing_ok=True)
            clear_marker(config.data_dir)
            clear_conflict(config.data_dir)
        except OSError as failure:
            text = f"the data directory {config.data_dir} cannot be used: {failure.strerror}"
            raise StartError(text, remedy_for(failure)) from failure
        if self._has_converted:
            return booted._replace(is_verified=True, is_converted=True)
        return booted._replace(is_verified=True) if verify and has_data else booted

    async def _find_cluster_as_lost(self) -> InitialCluster | None:
        """See `LostMember.find_cluster`."""

        async def on_wait(reason: str, others_serve: bool) -> None:
            await self._begin(Condition.WITHOUT_DATA, f"waiting without data: {reason}", others_serve=others_serve)

        lost = LostMember(self._config, self._tls, on_wait)
        await on_wait("it is looking for the other members", others_serve=False)
        await self._open_peers(lost.service())
        initial = await lost.find_cluster()
        self._end(Condition.WITHOUT_DATA)
        return initial

    async def _open_peers(self, service: Service) -> None:
        if (serve_peers := self._serve_peers) is not None:
            self._serve_peers = None
            await serve_peers(service)

    async def _verify(self) -> None:
        """Reads the store without LMDB, which may crash on a corrupt page: for one that is suspect or just repaired, or
        that `boot` is about to change. Others are verified while the member votes: `start_verification.py`."""
        config = self._config
        store_dir = MemberPaths(config.data_dir).store
        if not is_directory(store_dir):
            return
        lock = DirectoryLock(store_dir.parent)
        try:
            _log.info("verifying the store before opening it")
            await self._begin(Condition.VERIFYING, "verifying its store")
            await run_detached(partial(check_directory, store_dir))
        except CorruptionError as error:
            if (found := as_corrupt(error)) is not None:  # otherwise `boot` explains it
                raise CorruptData(found) from error
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            raise CorruptData(Corrupt(f"the store in {store_dir} cannot be read: {error.strerror}")) from error
        finally:
            self._end(Condition.VERIFYING)
            lock.release()

    async def _convert(self) -> None:
        """`boot` would do it too, but without responding to probes and signals."""
        await self._begin(Condition.VERIFYING, "converting its store to the current format")
        try:
            await run_detached(partial(convert_store, self._config))
        finally:
            self._end(Condition.VERIFYING)
        self._has_converted = True

    async def _begin(self, condition: Condition, activity: str, *, others_serve: bool = False) -> None:
        """`others_serve`: close the client ports, because the others serve and a restart would do no harm."""
        self.activity = activity
        self.conditions.set(condition, True)
        self.conditions.set(Condition.OUT_OF_ROTATION, others_serve)
        if self._on_busy is not None:
            await self._on_busy()

    def _end(self, condition: Condition) -> None:
        self.conditions.set(condition, False)
        self.conditions.set(Condition.OUT_OF_ROTATION, False)

    def _peer_urls(self) -> Sequence[str]:
        """Empty for the only member of a cluster."""
        config = self._config
        initial = [str(url) for name, urls in config.initial_cluster.items() if name != config.name for url in urls]
        known = known_peer_urls(config.data_dir)  # more recent than the flag
        if known and not known[0]:
            return ()
        return list(dict.fromkeys(url for urls in (*known, initial) for url in urls))

    # --- repairing ----------------------------------------------------------------------------------------------------

    async def _repair(self, found: Corrupt) -> None:
        config, urls = self._config, self._peer_urls()
        if not config.auto_repair or should_force(config):
            raise StartError(str(found), f"Nothing was changed. {_hint(config, has_peers=bool(urls))}")
        try:
            with open_rebuild(config.data_dir, config.wal_dir, self._tls, found) as rebuild:
                found = rebuild.found or found
                text = "data is corrupt, repairing from peers" if urls else "data is corrupt, salvaging it"
                _log.error(text, extra={"kv": {"part": found.part, "reason": str(found)}})
                await self._begin(Condition.REPAIRING, f"repairing a corrupt {found.name}")
                with closing(SelfSalvage(config, rebuild, urls, self._tls)) as salvage:
                    await (self._repair_with_peers(rebuild, salvage, urls) if urls else self._repair_alone(salvage))
        except Unrepairable as failure:
            if urls:
                hint = failure.hint or _salvage_hint(config, has_peers=True)
            else:
                hint = ". ".join(filter(None, (failure.hint, _hint(config, has_peers=False))))
            raise StartError(f"{found}. It cannot be repaired: {failure.text}", hint) from failure
        self._end(Condition.REPAIRING)

    async def _repair_alone(self, salvage: SelfSalvage) -> None:
        """Waits for disk space, as a running member would. Raises Unrepairable."""
        loop, activity = asyncio.get_running_loop(), self.activity
        until_s, wait_s = loop.time() + self._config.auto_repair_timeout_s, RETRY_S[0]
        while True:
            try:
                is_repaired = await salvage.attempt(())
                break
            except StartError as failure:
                if not _is_disk_full(failure.__cause__):
                    raise Unrepairable(str(failure)) from failure
                if loop.time() >= until_s:
                    raise Unrepairable(failure.text, _FREE_SPACE) from failure
            if self.activity == activity:
                self.activity = f"{activity}: waiting for disk space"
                _log.warning("salvage is waiting for disk space for a second copy of the store")
            await asyncio.sleep(min(wait_s, until_s - loop.time()))
            wait_s = min(2 * wait_s, RETRY_S[1])
        if not is_repaired:
            raise Unrepairable(salvage.obstacle)

    async def _repair_with_peers(self, rebuild: Rebuild, salvage: SelfSalvage, urls: Sequence[str]) -> None:
        notices = [asyncio.create_task(self._send_notices(url, rebuild.ids.member_id)) for url in urls]
        try:
            rebuilt = await self._try_peers(rebuild, salvage, urls, self.activity)
        finally:
            for each in notices:
                each.cancel()
        if rebuilt is not None:
            fields = {
                "part": (rebuild.found or Corrupt).part,
                "from": rebuilt.peer_name,
                "index": rebuilt.snapshot.index,
                "size_bytes": rebuilt.size_bytes,
            }
            _log.warning("repaired corrupt data from a peer; check the disk", extra={"kv": fields})

    async def _send_notices(self, url: str, member_id: int) -> None:
        """Without them, the console of that peer would show this member as down."""
        while True:
            with suppress(RpcError):
                await fetch_members(url, tls=self._tls, repairing=member_id)
            await asyncio.sleep(REPAIR_NOTICE_INTERVAL_S)

    async def _try_peers(
        self, rebuild: Rebuild, salvage: SelfSalvage, urls: Sequence[str], activity: str
    ) -> Rebuilt | None:
        """Try one peer after the other, because some may be down, behind or corrupt. None if the store was salvaged
        instead. Raises Unrepairable."""
        loop = asyncio.get_running_loop()
        timeout_s = self._config.auto_repair_timeout_s
        until_s, wait_s = loop.time() + timeout_s, RETRY_S[0]
        logged: set[str] = set()
        while True:
            self.activity = f"{activity}: waiting for peers"
            reasons: list[str] = []
            sources = await self._find_sources(rebuild, urls, reasons)
            behind: set[int] = set()
            for url, member_id in sources.items():
                try:
                    return await rebuild.run(url, self._progress(activity))
                except NoQuorum:
                    if await _is_salvaged(salvage, urls, frozenset(sources.values()), reasons):
                        return None
                    raise
                except Unrepairable:
                    raise
                except StartError as failure:
                    reasons.append(failure.text)
                    if isinstance(failure.__cause__, RpcError) and failure.__cause__.code is Code.OUT_OF_RANGE:
                        behind.add(member_id)
            await self._open_peers(salvage.service())  # also for peers that must call this member back
            offline = [url for url in urls if url not in sources]
            if unable := offline + [url for url, member_id in sources.items() if member_id in behind]:
                if await _is_salvaged(salvage, unable, frozenset(behind), reasons):
                    return None
                reasons += self._why_not_salvaged(salvage)
            reasons = list(dict.fromkeys(reasons))
            if loop.time() >= until_s:
                text = f"no peer could help within {timeout_s:g} s: {'; '.join(reasons)}"
                raise Unrepairable(text, _hint_after_timeout(self._config, rebuild.found))
            if logged != set(reasons):
                logged = set(reasons)
                _log.warning("repair failed, retrying", extra={"kv": {"reasons": reasons}})
            await asyncio.sleep(min(wait_s, until_s - loop.time()))
            wait_s = min(2 * wait_s, RETRY_S[1])

    def _why_not_salvaged(self, salvage: SelfSalvage) -> list[str]:
        if salvage.obstacle:
            return [f"{salvage.obstacle}. {_salvage_hint(self._config, has_peers=True)}"]
        if salvage.decision is None or salvage.decision is Decision.SALVAGE:
            return []  # the attempt has failed with an error
        return [f"its own store is not salvaged yet, because {salvage.decision.value}"]

    async def _find_sources(self, rebuild: Rebuild, urls: Sequence[str], reasons: list[str]) -> dict[str, int]:
        """The ids of running members by their peer URLs, the most up-to-date first. The members at `urls` may know of
        more. Adds to `reasons` why a URL is left out."""

        async def ask(url: str) -> peer_pb2.MembersResponse | None:
            try:
                response = await fetch_members(url, tls=self._tls)
            except RpcError as failure:
                is_repairing = failure.code is Code.UNIMPLEMENTED  # it serves only `SelfSalvage`
                silent = f"no member responds at {url}: {failure.text}"
                reasons.append(f"the member at {url} is corrupt too" if is_repairing else silent)
                return None
            if response.cluster_id == rebuild.ids.cluster_id:
                return response
            reasons.append(f"the member at {url} belongs to another cluster")
            return None

        responses: dict[str, peer_pb2.MembersResponse | None] = {}
        ids: dict[str, int] = {}
        while urls:
            responses |= zip(urls, await asyncio.gather(*map(ask, urls)), strict=True)
            members = [each for response in responses.values() if response is not None for each in response.members]
            ids = {url: each.ID for each in members if rebuild.ids.member_id != each.ID for url in each.peerURLs}
            urls = [url for url in ids if url not in responses]
        applied = {url: response.committed for url, response in responses.items() if response is not None}
        return {url: ids.get(url, NOBODY) for url in sorted(applied, key=lambda url: -applied[url])}

    def _progress(self, activity: str) -> Callable[[int, int], None]:
        log_progress = ProgressLog(_log, "repair in progress")

        def progress(done_bytes: int, size_bytes: int) -> None:
            percent = 100 * done_bytes // size_bytes
            step = f"fetched {percent}% of a snapshot" if done_bytes < size_bytes else "verifying a snapshot"
            self.activity = f"{activity}: {step}"
            log_progress(done_bytes, size_bytes)

        return progress


async def _is_salvaged(salvage: SelfSalvage, urls: Sequence[str], stranded: frozenset[int], reasons: list[str]) -> bool:
    """Adds the error of a failed attempt to `reasons`."""
    try:
        return await salvage.attempt(urls, stranded)
    except StartError as failure:
        reasons.append(str(failure))
        return False


def _is_disk_full(failure: BaseException | None) -> bool:
    if isinstance(failure, OSError):
        return failure.errno in FULL_ERRNOS
    return isinstance(failure, NoSpaceError)


def _command(config: Config) -> str:
    return f"raftkv rebuild {directory_flags(config)} --from <peer URL of another member>"


def _salvage_hint(config: Config, *, has_peers: bool) -> str:
    """Ends with the command, so that it can be copied. Its output is next to the data directory."""
    source = config.data_dir.absolute()
    words = ["raftkv", "salvage", str(source)]
    if location := wal_location(config.data_dir, config.wal_dir):
        words += ["--source-wal-dir", location]
    if has_peers:
        words += ["--snapshot", f"{source}-salvaged.db"]
        text = "If no member has intact data, stop them all, and salvage a snapshot to restore them from. Add copies"
        return f"{text} of the other members' directories as further sources: `{join(words)}`"
    urls = [str(url) for url in config.initial_advertise_peer_urls]
    words += ["--data-dir", f"{source}-salvaged", "--name", config.name]
    words += ["--initial-cluster", ",".join(f"{config.name}={url}" for url in urls)]
    words += ["--initial-advertise-peer-urls", ",".join(urls)]
    return f"Save all that is intact into a new data directory, and start the member as it then prints: `{join(words)}`"


def _hint(config: Config, *, has_peers: bool) -> str:
    if not has_peers:
        return f"This is the only member. {_salvage_hint(config, has_peers=False)}"
    if should_force(config):
        return f"Use --force-new-cluster on another member. {_salvage_hint(config, has_peers=True)}"
    return f"Repair this member from a peer: {_command(config)}. {_salvage_hint(config, has_peers=True)}"


def _hint_after_timeout(config: Config, found: Corrupt | None) -> str:
    retry = f"Start this member again when the others are running, or run: {_command(config)}"
    if isinstance(found, CorruptWal):
        retry += ". If one of them is lost, replace this member: raftkv member replace"
    return f"{retry}. {_salvage_hint(config, has_peers=True)}"

"""Clients that come and go. Each connects, logs in, and uses watches, a lease, a lock or an election.

Half of them vanish without releasing anything. Names are never used twice, so that a member which remembers one grows.
"""

from __future__ import annotations

import asyncio
import base64
import json
import random
import ssl
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from typing import ClassVar, Final

from chaos.checkers.verdict import Verdict, verdict
from chaos.harness.access import Access, password_of
from chaos.history import Counts
from chaos.soak.relay import Relay
from chaos.workloads.base import Workload, World
from raftkv.client import AsyncClient, Code, EtcdError, OutcomeUnknown
from raftkv.pb import election_pb2, lock_pb2

LIMITED: Final = "limited/"
"""A prefix whose quota these clients keep running into."""
MAX_LIMITED_KEYS: Final = 8
TTL_S: Final = 4
VISIT_TIMEOUT_S: Final = 6.0
STAY_S: Final = (0.1, 1.5)
_PADDING: Final = "-" * 1000
"""Long keys make the audit log rotate often."""
_UNLIMITED_BYTES: Final = 1 << 30


class Churn(Workload):
    name: ClassVar[str] = "churn"
    description: ClassVar[str] = "clients connect, log in, watch, lock, and leave or vanish"
    clients_per_member: ClassVar[int] = 2

    def __init__(self, world: World, access: Access, endpoints: Mapping[str, str], ends: Counter[str]) -> None:
        """`ends` counts how the visits of all rounds ended."""
        super().__init__(world)
        self._access = access
        self._endpoints = endpoints
        self._ends = ends
        self._counts = {"ok": 0, "failed": 0, "unknown": 0}
        self._limited_keys: list[int] = []

    async def step(self, name: str, member: str, client: AsyncClient, rng: random.Random, count: int) -> bool:
        """One visit, over a connection of its own."""
        vanishes, reset = rng.random() < 0.5, rng.random() < 0.5
        budget_bytes = rng.randrange(1, 8000) if vanishes and rng.random() < 0.4 else _UNLIMITED_BYTES
        within_s = rng.uniform(*STAY_S) if vanishes else VISIT_TIMEOUT_S
        key = f"{self.world.root}{name}.{count}{_PADDING}"
        visit = self._by_gateway if rng.random() < 0.2 else self._by_grpc
        relay = Relay(self._endpoints[member], budget_bytes)
        async with relay.listening() as address:
            visiting = asyncio.create_task(visit(address, key, random.Random(rng.random())))
            spent = asyncio.create_task(relay.spent.wait())
            try:
                await asyncio.wait((visiting, spent), timeout=within_s, return_when=asyncio.FIRST_COMPLETED)
                self._ends["left" if visiting.done() else "vanished"] += 1
            finally:
                relay.cut(reset=reset and not visiting.done())
                spent.cancel()
                visiting.cancel()
                await asyncio.wait((visiting, spent))
        error = None if visiting.cancelled() else visiting.exception()
        if error is not None and not isinstance(error, EtcdError | OSError | EOFError):
            raise error
        is_unknown = visiting.cancelled() or isinstance(error, OutcomeUnknown)
        self._counts["unknown" if is_unknown else "failed" if error else "ok"] += 1
        return True

    async def _by_grpc(self, address: str, key: str, rng: random.Random) -> None:
        async with self._access.client(address, VISIT_TIMEOUT_S) as client:
            lease = (await client.leases.grant(TTL_S)).id
            async with client.watch(self.prefix + key), client.watch(prefix=LIMITED, previous=True) as busy:
                await client.put(self.prefix + key, "here", lease=lease)
                await self._use_quota(client, key, lease)
                await self._queue(client, rng, lease)
                await client.leases.keep_alive(lease)
                await asyncio.sleep(rng.uniform(*STAY_S))
                await busy.next(0.01)
            await client.leases.revoke(lease)

    async def _use_quota(self, client: AsyncClient, key: str, lease: int) -> None:
        try:
            for number in range(3):
                await client.put(f"{LIMITED}{key}{number}", "here", lease=lease)
        except EtcdError as error:
            if error.code is not Code.RESOURCE_EXHAUSTED:
                raise
        self._limited_keys.append(await client.count(prefix=LIMITED))

    async def _queue(self, client: AsyncClient, rng: random.Random, lease: int) -> None:
        """Waits for a lock or an election, perhaps behind a client that has vanished."""
        name = f"{self.prefix}queue-{rng.randrange(6)}".encode()
        if rng.random() < 0.5:
            await client.call("v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=name, lease=lease), lock_pb2.LockResponse)
        else:
            request = election_pb2.CampaignRequest(name=name, lease=lease)
            await client.call("v3electionpb.Election/Campaign", request, election_pb2.CampaignResponse)

    async def _by_gateway(self, address: str, key: str, rng: random.Random) -> None:
        """Logs in and watches over HTTP/1.1."""
        host, _, port = address.rpartition(":")
        user = self._access.user or ""
        context = ssl.create_default_context(cafile=self._access.ca)
        reader, writer = await asyncio.open_connection(host, int(port), ssl=context)
        with closing(writer):
            writer.write(_post(address, "auth/authenticate", {"name": user, "password": password_of(user)}))
            await reader.readuntil(b'"token":"')
            token = (await reader.readuntil(b'"'))[:-1].decode()
            watch = {"create_request": {"key": base64.b64encode((self.prefix + key).encode()).decode()}}
            writer.write(_post(address, "watch", watch, f"Authorization: {token}\r\n"))
            await reader.readuntil(b'"created":true')
            await asyncio.sleep(rng.uniform(*STAY_S))
        with suppress(OSError):
            await writer.wait_closed()

    async def finish(self, alive: Sequence[str]) -> None:
        pass

    def counts(self) -> Counts:
        """Of visits, not of calls."""
        return Counts(**self._counts)

    def verdicts(self, give_up_at: float) -> list[Verdict]:
        violations = [
            f"{LIMITED} had {keys} keys, and its quota is {MAX_LIMITED_KEYS}"
            for keys in self._limited_keys
            if keys > MAX_LIMITED_KEYS
        ]
        return [verdict(self.name, "a prefix never exceeds its quota", f"{len(self._limited_keys)} reads", violations)]


def _post(address: str, path: str, fields: Mapping[str, object], headers: str = "") -> bytes:
    body = json.dumps(fields)
    return f"POST /v3/{path} HTTP/1.1\r\nHost: {address}\r\n{headers}Content-Length: {len(body)}\r\n\r\n{body}".encode()

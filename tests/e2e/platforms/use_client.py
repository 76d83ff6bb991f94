"""`python -m tests.e2e.platforms.use_client ENDPOINT` uses both clients. The hosted workflow runs it on a real Mac."""

import asyncio
import sys

from raftkv.client import AsyncClient, Client


def use_blocking(endpoint: str) -> None:
    with Client(endpoint, timeout=60) as client, client.lease(600) as lease, client.lock("lock"):
        revision = client.put("blocking", "1", lease=lease).header.revision
        with client.watch("blocking", revision=revision) as watch:
            assert next(iter(watch)).key == b"blocking"
        lease.check()


async def use_asyncio(endpoint: str) -> None:
    async with AsyncClient(endpoint, timeout=60) as client, client.lease(600) as lease, client.lock("lock"):
        await client.put("asyncio", "1", lease=lease)
        assert (await client.get("asyncio")).text == "1"


if __name__ == "__main__":
    use_blocking(sys.argv[1])
    asyncio.run(use_asyncio(sys.argv[1]))

"""Keys and values through both clients, against a real member."""

import asyncio

import pytest

from raftkv.client import AsyncClient, Client, Compacted, Key, Op, Refused, Unavailable


def test_put_get_delete(client: Client) -> None:
    first = client.put("greeting", "hello")
    second = client.put(b"greeting", b"bye", previous=True)
    assert second.revision == first.revision + 1
    assert second.previous is not None
    assert second.previous.text == "hello"
    kv = client.get("greeting")
    assert kv is not None
    assert (kv.key, kv.value, kv.text, kv.version) == (b"greeting", b"bye", "bye", 2)
    assert client.get("greeting", revision=first.revision).text == "hello"
    assert client.delete("greeting")
    assert not client.delete("greeting")
    assert client.get("greeting") is None


def test_ranges(client: Client) -> None:
    for number in range(25):
        client.put(f"k/{number:02}", str(number))
    client.put("other", "")
    assert len(client.range(prefix="k/")) == 25
    assert [kv.text for kv in client.range(start="k/03", end="k/05")] == ["3", "4"]
    assert client.range(prefix="k/", limit=1, sort="mod_revision", descending=True)[0].key == b"k/24"
    assert client.count(prefix="k/") == 25
    assert client.count() == 26
    assert client.delete(prefix="k/", previous=True).deleted == 25


def test_pages_are_read_at_one_revision(client: Client) -> None:
    for number in range(25):
        client.put(f"k/{number:02}", "old")
    seen = []
    for page in client.pages(prefix="k/", size=10):
        seen += page
        client.put("k/24", "new")
        client.put("k/99", "new")
    assert [kv.key for kv in seen] == [b"k/%02d" % number for number in range(25)]
    assert {kv.text for kv in seen} == {"old"}


def test_transaction_takes_one_branch(client: Client) -> None:
    client.put("stock", "1")
    sell = client.txn().when(Key("stock").value == "1").then(Op.put("stock", "0")).otherwise(Op.get("stock"))
    assert sell.commit()
    sold_out = sell.commit()
    assert not sold_out
    assert sold_out.results[0].text == "0"


def test_reading_a_compacted_revision_raises_compacted(client: Client) -> None:
    old = client.put("a", "1").revision
    client.compact(client.put("a", "2").revision)
    with pytest.raises(Compacted):
        client.get("a", revision=old)


def test_a_rejection_has_the_text_and_code_of_the_server(client: Client) -> None:
    with pytest.raises(Refused) as rejected:
        client.put("", "value")
    assert (rejected.value.text, rejected.value.code.name) == ("etcdserver: key is not provided", "INVALID_ARGUMENT")


def test_first_call_fails_immediately_without_a_server(closed_endpoint: str) -> None:
    with Client(closed_endpoint, timeout=600) as client, pytest.raises(Unavailable, match="refused"):
        client.get("a")


def test_asyncio_client_can_be_reused_on_a_later_loop(endpoint: str) -> None:
    client = AsyncClient(endpoint, timeout=60)

    async def use() -> None:
        async with client:
            await client.put("a", "1")
            assert (await client.get("a")).text == "1"
            assert [kv.key async for kv in client.scan()] == [b"a"]
            assert await client.txn().when(Key("a").exists()).then(Op.delete("a")).commit()

    asyncio.run(use())
    asyncio.run(use())

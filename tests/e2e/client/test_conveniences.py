"""TTLs, namespaces, caches, `transact`, typed results and `from_env`."""

import asyncio
import itertools
import multiprocessing
import pickle
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.client import AsyncClient, AsyncTransaction, Client, Conflict, Key, Op, Refused, Transaction
from raftkv.client._endpoints import parse_endpoints, with_advertised
from raftkv.client._environment import client_arguments
from tests.support.patience import EXPIRES_S, PATIENCE_S


def test_every_page_has_the_revision_that_it_was_read_at(client: Client) -> None:
    for number in range(4):
        listed = client.put(f"k/{number}", "old").revision
    pages = client.pages(prefix="k/", size=2)
    first = next(pages)
    client.put("k/3", "new")
    (last,) = pages
    assert first.revision == last.revision == client.range(revision=listed).revision == listed
    assert next(client.watch(prefix="k/", revision=last.revision + 1)).text == "new"


def test_put_with_a_ttl(client: Client) -> None:
    client.put("a", "1", ttl=600)
    assert client.leases.info(client.get("a").lease, keys=True)[2:] == (600, (b"a",))
    client.put("a", "2")
    assert client.get("a").lease == 0


@pytest.mark.parametrize(
    "arguments", [{"ttl": 0}, {"ttl": -1}, {"ttl": 1.5}, {"ttl": 5, "lease": 7}, {"ttl": 5, "keep_lease": True}]
)
def test_bad_ttl_changes_nothing(client: Client, arguments: dict[str, Any]) -> None:
    leases = set(client.leases.list())
    with pytest.raises((TypeError, ValueError), match="ttl"):
        client.put("a", "1", **arguments)
    assert client.count() == 0
    assert set(client.leases.list()) <= leases


def test_result_of_an_operation(client: Client) -> None:
    put, get, other = Op.put("a", "1"), Op.get("a"), Op.get("b")
    nested = Op.txn([], [get])
    result = client.txn().then(put, nested).otherwise(other).commit()
    assert result.of(put).previous is None
    assert result.of(nested).of(get).text == "1"
    with pytest.raises(LookupError, match="did not run"):
        result.of(other)
    _header, _succeeded, results = pickle.loads(pickle.dumps(result))
    assert results == tuple(result.results)


# --- namespaces


@pytest.mark.parametrize("prefix", [b"n/", b"n\xff"])
def test_namespace_confines_every_call(client: Client, prefix: bytes) -> None:
    outside = [b"a", b"n", b"o", b"\xff"]
    for key in outside:
        client.put(key, "outside")
    inside = client.namespace(prefix[:1]).namespace(prefix[1:]).with_timeout(PATIENCE_S)
    with inside.watch(previous=True) as events, inside.lease(60) as lease:
        assert inside.put("a", "1", previous=True).previous is None
        assert inside.put("a", "2", previous=True).previous.key == b"a"
        inside.put("b", "1", lease=lease)
        client.put("o", "outside", lease=lease)
        assert client.get(prefix + b"a").text == inside.get("a").text == "2"
        assert [kv.key for kv in inside.range()] == [page[0].key for page in inside.pages(size=1)] == [b"a", b"b"]
        assert (inside.count(start="b"), inside.count(end="b")) == (1, 1)
        assert inside.leases.info(lease, keys=True).keys == (b"b",)
        seen = [next(events) for _ in range(3)]
        assert [(each.key, each.previous and each.previous.key) for each in seen] == [
            (b"a", None),
            (b"a", b"a"),
            (b"b", None),
        ]
        get = Op.get("a")
        nested = Op.txn([Key(prefix="").value != "outside"], [get])
        txn = inside.txn().when(Key("a").value == "2").then(nested)
        assert [txn.commit().of(nested).of(get).key for _ in range(2)] == [b"a", b"a"]
        with inside.lock("l") as lock, inside.cache("") as cache:
            assert client.get(prefix + lock.key)
            assert [kv.key for kv in cache.values()] == [b"a", b"b", lock.key]
        with pytest.raises(Refused, match="key is not provided"):
            inside.put("", "1")
        assert [kv.key for kv in inside.delete(prefix="", previous=True).previous] == [b"a", b"b"]
        assert [kv.key for kv in client.range()] == outside


# --- transact


def increment(txn: Transaction) -> int:
    number = int(kv.text) + 1 if (kv := txn.get("n")) else 1
    txn.put("n", str(number))
    return number


def test_concurrent_transactions_lose_no_update(client: Client) -> None:
    with ThreadPoolExecutor(4) as threads:
        assert sorted(threads.map(client.transact, [increment] * 40)) == list(range(1, 41))


def test_transaction_reads_one_revision_and_its_own_writes(client: Client) -> None:
    seen = []

    def work(txn: Transaction) -> None:
        first = txn.get("a").text
        if len(seen) == 0:
            client.txn().then(Op.put("a", "2"), Op.put("b", "2")).commit()
        seen.append((first, txn.get("b").text))
        txn.put("c", first)
        txn.delete("a")
        assert (txn.get("c").text, txn.get("a")) == (first, None)

    client.txn().then(Op.put("a", "1"), Op.put("b", "1")).commit()
    client.transact(work)
    assert seen == [("1", "1"), ("2", "2")]
    assert [(kv.key, kv.text) for kv in client.range()] == [(b"b", "2"), (b"c", "2")]


def test_transaction_that_fails_writes_nothing(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(txn: Transaction) -> None:
        txn.put("b", "1")
        raise KeyError

    def lose(txn: Transaction) -> None:
        txn.get("a")
        txn.put("b", "1")
        client.put("a", "other")

    with pytest.raises(KeyError):
        client.transact(fail)
    with pytest.raises(RuntimeError, match="is over"):
        client.transact(lambda txn: txn).put("b", "1")
    clock = SimpleNamespace(monotonic=itertools.count(step=25).__next__)
    monkeypatch.setattr("raftkv.client._sync.transaction.time", clock)
    with pytest.raises(Conflict, match="60 s"):
        client.transact(lose)
    assert client.get("b") is None


async def test_transact_and_cache_with_asyncio(endpoint: str) -> None:
    async def add(txn: AsyncTransaction) -> None:
        kv = await txn.get("c/n")
        txn.put("c/n", (kv.text if kv else "") + "x")

    async with AsyncClient(endpoint, timeout=60) as client, client.cache("c/") as cache:
        await asyncio.gather(*(client.transact(add) for _ in range(5)))
        assert await cache.wait_for(lambda: [kv.text for kv in cache.values()] == ["xxxxx"], 60)


# --- caches


def test_cache_follows_its_prefix(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.client._sync.cache.PAGE_KEYS", 2)
    for key in ("c/1", "c/2", "c/3", "d"):
        client.put(key, "old")
    with client.cache("c/") as cache:
        assert cache.values() == list(client.range(prefix="c/"))
        revision = client.txn().then(Op.delete("c/1"), Op.put("c/0", "new")).commit().revision
        assert cache.wait_for(lambda: cache.revision >= revision, 60)
        assert cache.values() == list(client.range(prefix="c/"))
        assert (cache.get("c/0").text, cache.get("c/1")) == ("new", None)
        assert not cache.wait_for(lambda: False, EXPIRES_S)
    with pytest.raises(RuntimeError, match="not open"):
        cache.get("c/0")


async def test_cache_lists_again_after_a_compaction(client: Client, endpoint: str) -> None:
    client.put("c/gone", "1")
    async with AsyncClient(endpoint, timeout=60) as other, other.cache("c/") as cache:
        # These calls block the loop, so the cache's watch cannot start before the compaction.
        client.delete("c/gone")
        client.put("c/new", "1")
        client.compact(client.put("other", "1").revision)
        assert await cache.wait_for(lambda: [kv.key for kv in cache.values()] == [b"c/new"], 60)
        client.put("c/later", "1")
        assert await cache.wait_for(lambda: cache.get("c/later"), 60)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_inherited_cache_raises_instead_of_going_stale(client: Client) -> None:
    def child() -> None:
        with pytest.raises(RuntimeError, match="open one in each process"):
            cache.values()

    with client.cache("c/") as cache:
        process = multiprocessing.get_context("fork").Process(target=child)
        process.start()
        process.join()
    assert process.exitcode == 0


# --- endpoints and the environment


def test_from_env(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", endpoint)
    monkeypatch.setenv("ETCDCTL_COMMAND_TIMEOUT", "1m")
    with Client.from_env() as client:
        assert (client.endpoints, client.count(), client._calls.timeout_s) == ((f"http://{endpoint}",), 0, 60)


@pytest.mark.parametrize(
    ("variables", "overrides", "expected"),
    [
        ({"ENDPOINTS": "", "USER": ""}, {}, {"endpoints": ["127.0.0.1:2379"]}),
        ({"ENDPOINTS": "a, b", "CACERT": "ca"}, {}, {"endpoints": ["https://a", "https://b"], "ca": "ca"}),
        ({"ENDPOINTS": "http://a", "CACERT": "ca"}, {}, {"endpoints": ["http://a"]}),
        ({"ENDPOINTS": "a", "INSECURE_TRANSPORT": "false"}, {}, {"endpoints": ["https://a"]}),
        ({"INSECURE_SKIP_TLS_VERIFY": "true", "DIAL_TIMEOUT": "500ms"}, {}, {"verify": False, "connect_timeout": 0.5}),
        ({"USER": "ann", "PASSWORD": "a:b"}, {}, {"user": "ann", "password": "a:b"}),
        ({"USER": "ann:secret", "PASSWORD": "other"}, {}, {"user": "ann:secret"}),
        ({"USER": "ann", "AUTH_JWT_TOKEN": "t"}, {}, {"token": "t"}),
        ({"USER": "ann", "PASSWORD": "secret"}, {"user": "bob:own"}, {"user": "bob:own"}),
        ({"ENDPOINTS": "a", "CACERT": "ca"}, {"endpoints": "b"}, {"endpoints": ["https://b"], "ca": "ca"}),
    ],
)
def test_variables_mean_what_they_do_for_etcdctl(variables: Any, overrides: Any, expected: Any) -> None:
    found = client_arguments({f"ETCDCTL_{name}": text for name, text in variables.items()}, overrides)
    assert found == {"endpoints": ["127.0.0.1:2379"], "verify": True} | expected


@pytest.mark.parametrize("name", ["COMMAND_TIMEOUT", "INSECURE_TRANSPORT", "DISCOVERY_SRV"])
def test_bad_variable_is_named(name: str) -> None:
    with pytest.raises(ValueError, match=f"ETCDCTL_{name}"):
        client_arguments({f"ETCDCTL_{name}": "5"}, {})


def test_advertised_endpoints_never_downgrade_tls() -> None:
    urls = ["https://b:1", "http://c:1", "unixs:///run/d", "ftp://e", "https://a:1"]
    found = with_advertised(parse_endpoints("https://a:1", False), urls)
    assert list(map(str, found)) == ["https://a:1", "https://b:1"]

"""`children` gives the same results with Inspect.Children on raftkv as with Range on etcd."""

import random
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

from raftkv.client import AsyncClient, Child, Client, Code, Op, PermissionDenied, Refused, Unavailable
from raftkv.client._methods import CHILDREN, RANGE
from raftkv.client._sync import children
from raftkv.client._sync.calls import Calls
from raftkv.prefix_tree import folder_of
from tests.support.old_releases import Releases
from tests.support.processes import RAFTKV, Server
from tests.support.waiting import wait_until

ATTEMPT_EXPIRES_S = 1
pytestmark = pytest.mark.sources

ODD_KEYS = (b"\0", b"/r/p/1", b"/r/q", b"k", b"k/", b"k//x", b"k//y/1", b"k/\xff", b"k0", b"\xff/\xff", b"\xff\xff")
LEVELS = {
    b"": [
        (b"\0", False, 1),
        (b"/r/", True, 2),
        (b"k", False, 1),
        (b"k/", True, 4),
        (b"k0", False, 1),
        (b"\xff/", True, 1),
        (b"\xff\xff", False, 1),
    ],
    b"/": [(b"/r/", True, 2)],
    b"k": [(b"k", False, 1), (b"k/", True, 4), (b"k0", False, 1)],
    b"k/": [(b"k/", False, 1), (b"k//x", False, 1), (b"k//y/", True, 1), (b"k/\xff", False, 1)],
    b"\xff": [(b"\xff/", True, 1), (b"\xff\xff", False, 1)],
    b"absent/": [],
}


@pytest.fixture(scope="module", params=["raftkv", "etcd"])
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    program = RAFTKV if request.param == "raftkv" else request.getfixturevalue("etcd_program")
    server = Server(program, tmp_path_factory.mktemp("children"), ("--bcrypt-cost=4",))
    try:
        with Client(server.start().endpoint, timeout=60) as client:
            client.auth.add_user("root", "pw")
            client.auth.grant_role("root", "root")
            client.auth.enable()
        yield server
    finally:
        server.stop()


@pytest.fixture
def root(server: Server) -> Iterator[Client]:
    with Client(server.endpoint, user="root:pw", timeout=60) as client:
        client.delete(prefix="")
        yield client


@pytest.fixture
def ann(server: Server, root: Client) -> Iterator[Client]:
    """A user with the roles `one` and `two`, which have no permissions yet."""
    root.auth.add_user("ann", "pw")
    for role in ("one", "two"):
        root.auth.add_role(role)
        root.auth.grant_role("ann", role)
    with Client(server.endpoint, user="ann:pw", timeout=60) as client:
        yield client
    root.auth.delete_user("ann")
    for role in ("one", "two"):
        root.auth.delete_role(role)


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(children, "PAGE_SIZE", 2)


def put(client: Client, keys: Iterable[bytes | str]) -> None:
    puts = [Op.put(key, "x") for key in keys]
    for at in range(0, len(puts), 100):
        client.txn().then(*puts[at : at + 100]).commit()


@pytest.mark.parametrize("page_size", [1, 2, 500])
def test_odd_keys(root: Client, page_size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(children, "PAGE_SIZE", page_size)
    put(root, ODD_KEYS)
    assert {prefix: list(root.children(prefix)) for prefix in LEVELS} == LEVELS


async def test_asyncio(server: Server, root: Client) -> None:
    put(root, ODD_KEYS)
    async with AsyncClient(server.endpoint, user="root:pw", timeout=60) as client:
        assert [child async for child in client.children()] == LEVELS[b""]


@pytest.mark.usefixtures("small_pages")
def test_a_namespace_is_left_out_of_names(root: Client, ann: Client) -> None:
    put(root, ("m", "n/", "n/a/1", "n/a/2", "n/a/3", "n/b", "n/n/1", "o"))
    assert list(root.namespace("n/").children()) == [(b"a/", True, 3), (b"b", False, 1), (b"n/", True, 1)]
    root.auth.grant_permission("one", "read", "n/a/2")
    assert list(ann.namespace("n/").children("a/")) == [(b"a/2", False, 1)]


@pytest.mark.parametrize("keys", [600, 6000])
def test_calls_do_not_grow_with_the_keys_below_the_children(
    server: Server, root: Client, keys: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    put(root, (f"{folder}/{number}" for folder in "abc" for number in range(keys)))
    methods = []
    call = Calls.call

    def counted(calls, method, request):
        methods.append(method)
        return call(calls, method, request)

    monkeypatch.setattr(Calls, "call", counted)
    assert [child.keys for child in root.children()] == [keys] * 3
    assert methods == [CHILDREN] + [RANGE] * (0 if server.program is RAFTKV else 8)


@pytest.mark.usefixtures("small_pages")
def test_later_pages_read_the_newest_state_even_after_a_compaction(root: Client) -> None:
    put(root, "bcdef")
    listing = root.children()
    assert next(listing).name == b"b"
    put(root, "ag")
    root.compact(root.delete("e").revision)
    assert [child.name for child in listing] == [b"c", b"d", b"f", b"g"]


@pytest.mark.usefixtures("small_pages")
def test_a_listing_continues_on_a_member_without_the_method(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    put(client, ODD_KEYS)
    listing = client.children()
    first = next(listing)
    call = Calls.call

    def without_children(calls, method, request):
        if method is CHILDREN:
            raise Refused("unknown service", Code.UNIMPLEMENTED)
        return call(calls, method, request)

    monkeypatch.setattr(Calls, "call", without_children)
    assert [first, *listing] == LEVELS[b""]


def test_a_user_sees_only_readable_names_and_counts(root: Client, ann: Client) -> None:
    put(root, ("a/1", "a/2", "a/3", "hidden/1", "written/1", "z/1"))
    root.auth.grant_permission("one", "read", "a/1")
    root.auth.grant_permission("two", "readwrite", "a/3")
    root.auth.grant_permission("one", "write", prefix="written/")
    root.auth.grant_permission("one", "read", start="y")
    root.auth.grant_permission("two", "read", prefix="z/")
    assert list(ann.children()) == [(b"a/", True, 2), (b"z/", True, 1)]
    for prefix in ("hidden/", "written/", "absent/"):
        with pytest.raises(PermissionDenied):
            list(ann.children(prefix))


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("seed", range(10))
def test_random_permissions_match_a_scan(root: Client, ann: Client, seed: int) -> None:
    rng = random.Random(seed)
    keys = sorted({bytes(rng.choices(b"//0a\xff", k=rng.randint(1, 5))) for _ in range(150)})
    put(root, keys)
    readable = set()
    for role in ("one", "two") * 3:
        first = rng.randrange(len(keys))
        after = first + rng.randint(1, 20)
        root.auth.grant_permission(role, "read", start=keys[first], end=keys[after] if after < len(keys) else None)
        readable.update(keys[first:after])
    for prefix in {key[:length] for key in readable for length in range(3)}:
        below = [key for key in readable if key.startswith(prefix)]
        folders = Counter(folder_of(key, prefix) for key in below)
        expected = [Child(folder, True, count) for folder, count in folders.items() if folder]
        expected += [Child(key, False, 1) for key in below if not folder_of(key, prefix)]
        assert list(ann.children(prefix)) == sorted(expected)


def test_without_a_leader_only_a_serializable_listing_works(raftkv_server: Server, closed_endpoint: str) -> None:
    with Client(raftkv_server.endpoint, timeout=60) as client:
        client.put("k", "x")
        client.members.add(f"http://{closed_endpoint}")

        def is_rejected() -> bool:
            with pytest.raises(Unavailable) as failure:
                list(client.with_timeout(ATTEMPT_EXPIRES_S).children())
            return failure.value.text == "etcdserver: no leader"

        wait_until("the leader has stepped down", is_rejected)
        assert list(client.children(serializable=True)) == [(b"k", False, 1)]


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("version", ["0.1.0", "0.2.0", "0.4.0"])
def test_earlier_releases(releases: Releases, version: str, tmp_path: Path) -> None:
    server = Server(releases(version), tmp_path)
    try:
        with Client(server.start().endpoint, timeout=60) as client:
            put(client, ODD_KEYS)
            assert {prefix: list(client.children(prefix)) for prefix in LEVELS} == LEVELS
    finally:
        server.stop()

"""The JSON gateway with ?bytes=utf-8: keys and values as plain text, on every path that has some."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from tests.contract.gateway import Gateway, Lines, Socket, b64
from tests.contract.support import new_prefix
from tests.support.processes import Server

pytestmark = [
    pytest.mark.native_only("the grpcio server serves no HTTP on its ports"),
    pytest.mark.beyond_etcd("etcd's gateway supports only base64"),
]

Opened = Callable[[Lines], Lines]
BINARY = b"\xff\x00"


class Text:
    """Calls with keys and values as text."""

    def __init__(self, gateway: Gateway) -> None:
        self.gateway = gateway

    def __call__(self, path: str, request: Any) -> Any:
        return self.gateway(f"{path}?bytes=utf-8", request)

    def rejected(self, path: str, request: Any) -> tuple[int, int, str]:
        return self.gateway.rejected(f"{path}?bytes=utf-8", request)


@pytest.fixture
def text(gateway: Gateway) -> Text:
    return Text(gateway)


@pytest.fixture
def name() -> str:
    """A key prefix unique to this test."""
    return new_prefix().decode() + "grün/"


def test_put_range_and_delete(text: Text, gateway: Gateway, name: str) -> None:
    text("kv/put", {"key": name + "a", "value": 'one "\n\u2028 🙂'})
    [kv] = gateway("kv/range", {"key": b64((name + "a").encode())})["kvs"]
    assert kv["value"] == b64('one "\n\u2028 🙂'.encode())
    found = text("kv/range", {"key": name, "range_end": name[:-1] + "0"})
    assert [(kv["key"], kv["value"]) for kv in found["kvs"]] == [(name + "a", 'one "\n\u2028 🙂')]
    assert text("kv/put", {"key": name + "a", "value": "", "prev_kv": True})["prev_kv"]["value"].startswith("one")
    deleted = text("kv/deleterange", {"key": name, "range_end": name[:-1] + "0", "prev_kv": True})
    assert [kv["key"] for kv in deleted["prev_kvs"]] == [name + "a"]


def test_non_ascii_text_is_not_escaped(text: Text, gateway: Gateway, name: str) -> None:
    text("kv/put", {"key": name, "value": "grün"})
    _, fields, body = gateway.request("/v3/kv/range?bytes=UTF8", json.dumps({"key": name}))
    assert fields["content-type"] == "application/json"
    assert '"value":"grün"'.encode() in body


def test_transactions(text: Text, name: str) -> None:
    put = {"request_put": {"key": name, "value": "new"}}
    get = {"request_range": {"key": name}}
    compare = {"key": name, "target": "VALUE", "value": "old"}
    text("kv/put", {"key": name, "value": "old"})
    response = text("kv/txn", {"compare": [compare], "success": [put, get], "failure": []})
    assert response["succeeded"] is True
    assert response["responses"][1]["response_range"]["kvs"][0]["value"] == "new"


def test_watches(text: Text, gateway: Gateway, name: str, opened: Opened) -> None:
    request = {"create_request": {"key": name, "prev_kv": True}}
    lines = opened(gateway.stream("watch?bytes=utf-8", json.dumps(request)))
    assert lines.result()["created"] is True
    text("kv/put", {"key": name, "value": "one"})
    [event] = lines.result()["events"]
    assert (event["kv"]["key"], event["kv"]["value"]) == (name, "one")
    gateway.put(name.encode(), BINARY)
    [last] = lines.rest()
    assert last["error"] == {"code": 9, "message": not_text(name)}


def test_websockets(gateway_server: Server, text: Text, name: str) -> None:
    socket = Socket(gateway_server, "watch?method=POST&bytes=utf-8")
    try:
        socket.send({"create_request": {"key": name}})
        assert socket.message()["result"]["created"] is True
        text("kv/put", {"key": name, "value": "one"})
        assert socket.message()["result"]["events"][0]["kv"]["value"] == "one"
    finally:
        socket.close()


def test_leases_locks_and_elections(text: Text, gateway: Gateway, name: str, opened: Opened) -> None:
    lease = gateway("lease/grant", {"TTL": "100"})["ID"]
    locked = text("lock/lock", {"name": name, "lease": lease})
    assert locked["key"] == f"{name}/{int(lease):x}"
    assert text("lease/timetolive", {"ID": lease, "keys": True})["keys"] == [locked["key"]]
    text("lock/unlock", {"key": locked["key"]})
    won = text("election/campaign", {"name": name, "value": "one", "lease": lease})["leader"]
    assert won["name"] == name
    text("election/proclaim", {"leader": won, "value": "two"})
    assert text("election/leader", {"name": name})["kv"]["value"] == "two"
    lines = opened(gateway.stream("election/observe?bytes=utf-8", json.dumps({"name": name})))
    assert lines.result()["kv"]["value"] == "two"
    text("election/resign", {"leader": won})


def test_permissions(text: Text, gateway: Gateway, name: str) -> None:
    role = name.replace("/", "")
    gateway("auth/role/add", {"name": role})
    text("auth/role/grant", {"name": role, "perm": {"permType": "READ", "key": name, "range_end": "\0"}})
    [permission] = text("auth/role/get", {"role": role})["perm"]
    assert (permission["key"], permission["range_end"]) == (name, "\0")
    text("auth/role/revoke", {"role": role, "key": name, "range_end": "\0"})
    gateway("auth/role/delete", {"role": role})


def test_a_snapshot_stays_in_base64(gateway: Gateway) -> None:
    _, _, body = gateway.request("/v3/maintenance/snapshot?bytes=utf-8")
    assert body.startswith(b'{"result":{')
    assert b'"error"' not in body


# --- not UTF-8 --------------------------------------------------------------------------------------------------------


def not_text(key: str) -> str:
    return f'the value of key "{key}" is not UTF-8: omit bytes=utf-8 to get base64'


@pytest.mark.parametrize("size", [1, 50_000, 3_000_000])
def test_non_utf8_value_is_rejected(text: Text, gateway: Gateway, name: str, size: int) -> None:
    """The error names the key, and there is no partial response, even if the response is large."""
    for number in range(3):
        text("kv/put", {"key": f"{name}{number}", "value": "t" * min(size, 1_000_000)})
    gateway.put(f"{name}3".encode(), BINARY * min(size, 500_000))
    request = {"key": name, "range_end": name[:-1] + "0"}
    assert text.rejected("kv/range", request) == (400, 9, not_text(f"{name}3"))
    assert len(text("kv/range", {**request, "limit": 3})["kvs"]) == 3


def test_non_utf8_key_is_rejected(text: Text, gateway: Gateway, name: str) -> None:
    gateway.put(name.encode() + BINARY)
    rejection = text.rejected("kv/range", {"key": name, "range_end": name[:-1] + "0"})
    assert rejection == (400, 9, f'key "{name}\\xff\0" is not UTF-8: omit bytes=utf-8 to get base64')


def test_write_response_falls_back_to_base64(text: Text, gateway: Gateway, name: str) -> None:
    gateway.put(name.encode(), BINARY)
    response = text("kv/put", {"key": name, "value": "text", "prev_kv": True})
    assert (response["prev_kv"]["key"], response["prev_kv"]["value"]) == (name, {"base64": b64(BINARY)})
    assert text("kv/range", {"key": name})["kvs"][0]["value"] == "text"


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b'{"key":"a\xff"}', "invalid UTF-8 at byte 9"),
        ('{"key":"\\ud800"}', 'invalid value for field key: "\\ud800"'),
        ('{"key":5}', "invalid value for field key: 5"),
    ],
)
def test_non_utf8_request_is_rejected(text: Text, body: Any, message: str) -> None:
    assert text.rejected("kv/put", body) == (400, 3, message)


@pytest.mark.parametrize("given", ["latin-1", ""])
def test_unknown_encoding_is_rejected(gateway: Gateway, name: str, given: str) -> None:
    rejection = gateway.rejected(f"kv/put?bytes={given}", {"key": name, "value": "x"})
    assert rejection == (400, 3, f'invalid bytes parameter "{given}": use base64 or utf-8')
    assert "kvs" not in gateway("kv/range", {"key": b64(name.encode())})


def test_base64_can_be_requested_explicitly(gateway: Gateway, key: bytes) -> None:
    gateway.put(key, b"v")
    assert gateway("kv/range?bytes=base64", {"key": b64(key)})["kvs"][0]["value"] == b64(b"v")

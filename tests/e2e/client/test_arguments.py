"""Argument validation in raftkv's client."""

import pytest

from raftkv.client import Client, Key


@pytest.mark.parametrize(
    ("given", "endpoints"),
    [
        ("host1:1,host2", ("http://host1:1", "http://host2:2379")),
        (["https://h", "h:2379"], ("https://h:2379", "http://h:2379")),
        ("[::1]:1, http://127.0.0.1:2/", ("http://[::1]:1", "http://127.0.0.1:2")),
        ("unix:///run/etcd.sock", ("unix:///run/etcd.sock",)),
        ("https://müller.example:1", ("https://xn--mller-kva.example:1",)),
    ],
)
def test_endpoints(given: str | list[str], endpoints: tuple[str, ...]) -> None:
    assert Client(given).endpoints == endpoints


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"endpoints": ""}, "no endpoints given"),
        ({"endpoints": "ftp://h"}, "must start with http://"),
        ({"endpoints": "h:port"}, "endpoint 'h:port' is not of the form host:port"),
        ({"endpoints": "h:99999"}, "endpoint 'h:99999' is not of the form host:port, with a port up to 65535"),
        ({"endpoints": "a..b:1"}, "'a..b' is not a valid host name"),
        ({"endpoints": f"{'é' * 60}:1"}, "endpoint 'é+:1': 'é+' is not a valid host name"),
        ({"endpoints": "h:1/path"}, "not of the form host:port"),
        ({"endpoints": "::1:2379"}, "an IPv6 address needs brackets"),
        ({"endpoints": "http://fe80::1"}, "an IPv6 address needs brackets"),
        ({"user": "ann"}, "password is missing"),
        ({"password": "secret"}, "password requires user"),
        ({"timeout": 0}, "positive number of seconds"),
        ({"cert": "a.pem"}, "cert and key must be given together"),
        ({"ca": "/nowhere/ca.pem"}, "/nowhere/ca.pem cannot be read"),
        ({"endpoints": "http://h", "ca": "ca.pem"}, "require an https:// endpoint"),
    ],
)
def test_invalid_arguments(arguments: dict[str, object], text: str) -> None:
    with pytest.raises(ValueError, match=text):
        Client(**arguments)


def test_invalid_key_selection() -> None:
    client = Client()
    with pytest.raises(TypeError, match="specify only one of"):
        client.delete("a", prefix="b")
    with pytest.raises(TypeError, match="specify a key, a prefix, or start and end"):
        client.delete()
    with pytest.raises(ValueError, match="end is empty"):
        client.range(start="a", end="")
    with pytest.raises(TypeError, match="bytes or str, not int"):
        client.put("a", 1)


def test_a_comparison_is_not_a_truth_value() -> None:
    with pytest.raises(TypeError, match="only the server can evaluate value of b'a' == '1'"):
        assert Key("a").value == "1"
    assert repr(Key("a").version >= 1) == "<version of b'a' > 0>"
    with pytest.raises(TypeError, match="only with ==, !=, < and >"):
        assert Key("a").value >= "1"

"""The URL of its console that a member tells its peers."""

import pytest

from raftkv.config.console_url import advertised_console_url
from raftkv.config.loader import load


@pytest.mark.parametrize(
    ("flag", "url"),
    [
        ("--console=read-only", "http://m1.example:2379/console"),
        ("--listen-client-http-urls=http://10.0.0.1:2381", "http://10.0.0.1:2381/console"),
        ("--listen-client-http-urls=http://0.0.0.0:2381", "http://m1.example:2381/console"),
        ("--listen-client-http-urls=http://[::]:2381", "http://m1.example:2381/console"),
        ("--listen-client-http-urls=unix://http.sock", ""),
        ("--listen-client-http-urls=http://127.0.0.1:0", ""),
        ("--console=off", ""),
        ("--enable-grpc-gateway=false", ""),
    ],
)
def test_advertised_console_url(flag: str, url: str) -> None:
    flags = ["--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://m1.example:2379", flag]
    assert advertised_console_url(load(flags, {})) == url

"""Rate limits: the buckets and their settings. tests/e2e/metrics/test_rate_limits.py has them on a real member."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from raftkv.api import rate_limits
from raftkv.api.admission import RejectedStream
from raftkv.api.errors import TOO_MANY_REQUESTS, for_login
from raftkv.api.methods import method_rows
from raftkv.api.rate_limits import RateLimiter
from raftkv.config.loader import load
from raftkv.errors import StartError
from raftkv.rpc.service import MethodKind
from raftkv.state.auth.identity import Identity
from tests.support.fakes import FakeCall

ROWS = method_rows(128)


class Limited:
    def __init__(self, default: int, **overrides: int) -> None:
        self.now_s = 0.0
        self.rejected: Counter[str] = Counter()
        self.limiter = RateLimiter(default, overrides, lambda: self.now_s, self.rejected)

    def admitted(self, user: str = "", certificate: str | None = None, peer: str = "192.0.2.1:1") -> int:
        """How many of 100 requests."""
        call: Any = FakeCall()
        call.identity, call.tls_common_name, call.peer = Identity(user, 1), certificate, peer
        return sum(self.limiter.admits(call) for _ in range(100))


def test_bucket_refills_at_its_rate_up_to_one_second() -> None:
    limited = Limited(8)
    assert limited.admitted("ann") == 8
    limited.now_s += 0.25
    assert limited.admitted("ann") == 2
    limited.now_s += 3600
    assert limited.admitted("ann") == 8


def test_client_is_its_user_or_certificate_or_address() -> None:
    limited = Limited(5, batch=2, free=0)
    assert limited.admitted("ann", "batch") == 5
    assert limited.admitted("ann", peer="192.0.2.2:1") == 0
    assert limited.admitted(certificate="batch") == 2
    assert limited.admitted("root") == 5
    assert limited.admitted("free") == 100
    assert [limited.admitted(peer=peer) for peer in ("192.0.2.1:1", "192.0.2.1:2", "[::1]:1", "")] == [5, 0, 5, 5]
    assert limited.admitted("192.0.2.1") == 5, "a name never shares the bucket of an address"
    assert limited.rejected == {"default": 385, "override": 98, "anonymous": 385}


def test_overrides_alone_limit_nobody_else() -> None:
    limited = Limited(0, batch=2)
    assert [limited.admitted(user) for user in ("batch", "ann", "")] == [2, 100, 100]


def test_idle_clients_are_forgotten_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rate_limits, "MAX_BUCKETS", 3)
    limited = Limited(1)
    limited.admitted("busy")
    for number in range(10):
        assert (limited.admitted(f"user-{number}"), limited.admitted("busy")) == (1, 0)
    assert len(limited.limiter._buckets) == 3


@pytest.mark.parametrize("name", ROWS)
def test_every_method_is_limited_unless_exempt(name: str) -> None:
    reached: list[Any] = []

    class Receiver(RejectedStream):
        def on_message(self, _message: bytes) -> None:
            reached.append(_message)

    is_unary = ROWS[name].kind is MethodKind.UNARY
    handler: Any = (lambda *request: reached.append(request)) if is_unary else lambda _call: Receiver()
    limited: Any = Limited(2).limiter.limited(ROWS[name], handler)
    call = FakeCall()
    send = (lambda message: limited(call, None, message)) if is_unary else limited(call).on_message
    for _ in range(3):
        send(b"")
    is_exempt = name.startswith("grpc.health.") or name.endswith(("/LeaseKeepAlive", "Watch/Watch"))
    status = for_login(TOO_MANY_REQUESTS) if name.endswith("/Authenticate") else TOO_MANY_REQUESTS
    assert (len(reached), call.failure) == ((3, None) if is_exempt else (2, status))


def test_settings_come_from_flags_variables_and_yaml(tmp_path: Path) -> None:
    (tmp_path / "c.yaml").write_text("rate-limit: 9\nrate-limit-overrides:\n  system:a=b: 5\n  root: 0\n")
    overrides = "system:a=b=5, root=0"
    for config in (
        load(["--rate-limit=9", f"--rate-limit-overrides={overrides}"], {}),
        load([], {"ETCD_RATE_LIMIT": "9", "ETCD_RATE_LIMIT_OVERRIDES": overrides}),
        load([f"--config-file={tmp_path / 'c.yaml'}"], {}),
    ):
        assert (config.rate_limit, config.rate_limit_overrides) == (9, {"system:a=b": 5, "root": 0})


@pytest.mark.parametrize(
    ("flag", "text"),
    [
        ("--rate-limit=-1", "less than 0"),
        ("--rate-limit=fast", "fast"),
        ("--rate-limit-overrides=ann", "name=rate"),
        ("--rate-limit-overrides==5", "name=rate"),
        ("--rate-limit-overrides=ann=", "'ann'"),
        ("--rate-limit-overrides=ann=1.5", "'ann'"),
        ("--rate-limit-overrides=ann=-1", "not between"),
        ("--rate-limit-overrides=ann=1,ann=2", "twice"),
        ("--rate-limit-overrides=*=1", "wildcards"),
    ],
)
def test_bad_settings_are_rejected(flag: str, text: str) -> None:
    with pytest.raises(StartError) as raised:
        load([flag], {})
    assert text in raised.value.text
    assert flag.partition("=")[0] in raised.value.text

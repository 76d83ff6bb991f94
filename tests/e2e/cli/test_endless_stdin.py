"""Input that never ends: `raftkv put key < /dev/zero` must not exhaust memory."""

from __future__ import annotations

import io
import sys
from collections.abc import Callable

import pytest

from raftkv.cli.framework import stdin
from raftkv.cli.framework.failures import CommandError


class Endless(io.RawIOBase):
    given = 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: bytearray) -> int:
        self.given += len(buffer)
        assert self.given < 10 << 20, "it never stops reading"
        buffer[:] = bytes(len(buffer))
        return len(buffer)


@pytest.mark.parametrize("read", [stdin.read_all, stdin.read_line])
def test_endless_input_is_rejected(monkeypatch: pytest.MonkeyPatch, read: Callable[[], bytes]) -> None:
    monkeypatch.setattr(stdin, "MAX_BYTES", 2 << 20)
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BufferedReader(Endless())))
    with pytest.raises(CommandError, match="stdin has more than"):
        read()


def test_finite_input_is_read_completely(monkeypatch: pytest.MonkeyPatch) -> None:
    data = bytes(range(256)) * 9000
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
    assert stdin.read_line() + stdin.read_all() == data
    assert stdin.read_line() == b""

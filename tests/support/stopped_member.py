"""Opens a stopped member's WAL and database as its next start would, but without a node."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from raftkv.config.model import Config
from raftkv.server.bootstrap.data_dir import Booted, boot


def close(booted: Booted) -> None:
    booted.close()


@contextmanager
def booted(settings: Config) -> Iterator[Booted]:
    member = boot(settings)
    try:
        yield member
    finally:
        close(member)

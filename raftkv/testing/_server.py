"""A single member for a test."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final, Self

from raftkv.client import EtcdError
from raftkv.testing._block import Block
from raftkv.testing._leftovers import clear_store, needs_new_store
from raftkv.testing._link import Link
from raftkv.testing._member import Member, peer_url, resolve
from raftkv.testing._sandbox import Sandbox, TlsChoice

_NAME: Final = "default"


class Server(Member, Block):
    """A single-node cluster on a free port of 127.0.0.1, with an empty store.

    >>> with Server() as server, server.client() as client:
    ...     client.put("greeting", "hello")

    A `with` or `async with` block starts it, and deletes it with its data on exit. Without a block, call `start` and
    `close`.

    `tls`: serve HTTPS. `client()` uses the certificates; `client_options` has their paths for other clients. With
    "mutual", clients must present a certificate.
    `auth`: enable authentication. `client()` logs in as root.
    `flags`: more flags for `raftkv serve`, such as "--max-txn-ops=512".
    """

    def __init__(self, *, tls: TlsChoice = False, auth: bool = False, flags: Sequence[str] = ()) -> None:
        Member.__init__(self, Sandbox(tls, auth), _NAME, f"{_NAME}={peer_url(_NAME)}", flags)
        Block.__init__(self, [self])

    def start(self) -> Self:
        super().start()
        self._prepare_new_store()
        return self

    def link(self) -> Link:
        """Create a path to this member for one program, which a test can cut or delay."""
        return Link(self._sandbox, self._proxy, [self], lambda wanted: resolve(wanted, [self], lambda: self))

    def reset(self) -> None:
        """Leave the member running with an empty store, and its links without faults or counts.

        This takes milliseconds, and revisions continue from where they were. If the test has stopped the member, or
        changed the membership, authentication or alarms, the member starts again with a new store.
        """
        self._proxy.reset()
        if self.state == "paused":
            self.resume()
        if self.state == "running":
            with suppress(EtcdError), self.client() as client:
                if not needs_new_store(client, self._sandbox.has_auth, [self]):
                    clear_store(client)
                    return
        self._start_with_new_store()

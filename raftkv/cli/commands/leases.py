"""`raftkv lease`."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from raftkv.cli.commands.requests import lease_id
from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_BAD_CONNECTION, CommandError
from raftkv.cli.framework.flags import NUMBER
from raftkv.cli.framework.signals import exit_on_interrupt
from raftkv.cli.output.stream import Format
from raftkv.client import Unavailable
from raftkv.client._methods import GRANT, KEEP_ALIVE, LEASES, REVOKE, TIME_TO_LIVE
from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

_RENEWALS: Final = 3
"""Renewals per TTL."""
_ID: Final = "the lease id"


def grant(session: Session) -> None:
    text = session.one_argument("the TTL in seconds")
    try:
        ttl = NUMBER.parse(text)
    except ValueError:
        raise CommandError(f"{text!r} is not a number of seconds", code=EXIT_BAD_ARGUMENTS) from None
    response = session.call(GRANT, rpc_pb2.LeaseGrantRequest(TTL=ttl))
    session.out.result(response, f"lease {_name(response.ID)} granted with TTL({response.TTL}s)")


def revoke(session: Session) -> None:
    lease = lease_id(session.one_argument(_ID))
    response = session.call(REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease))
    session.out.result(response, f"lease {_name(lease)} revoked")


def time_to_live(session: Session) -> None:
    lease = lease_id(session.one_argument(_ID))
    with_keys = session.flag("keys")
    out = session.out
    response = session.call(TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=with_keys))

    def simple() -> None:
        if response.TTL == -1 and response.grantedTTL == 0:
            out.line(f"lease {_name(response.ID)} already expired")
            return
        text = f"lease {_name(response.ID)} granted with TTL({response.grantedTTL}s), remaining({response.TTL}s)"
        keys = b", attached keys([" + b" ".join(response.keys) + b"])" if with_keys else b""
        out.line(text.encode() + keys)

    out.response(response, simple)


def list_leases(session: Session) -> None:
    out = session.out
    response = session.call(LEASES, rpc_pb2.LeaseLeasesRequest())

    def simple() -> None:
        out.line(f"found {len(response.leases)} leases")
        for lease in response.leases:
            out.line(_name(lease.ID))

    out.response(response, simple)


def keep_alive(session: Session) -> None:
    lease = lease_id(session.one_argument(_ID))
    out = session.out
    exit_on_interrupt()
    expires_at = time.monotonic()
    while True:
        try:
            response = session.call(KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=lease))
        except Unavailable:
            if time.monotonic() > expires_at:
                raise
            continue
        if response.TTL <= 0:
            if session.flag("once"):
                raise CommandError("etcdserver: requested lease not found", code=EXIT_BAD_CONNECTION)
            if out.form in (Format.SIMPLE, Format.PRETTY):
                out.line(f"lease {_name(lease)} expired or revoked.")
            return
        out.result(response, f"lease {_name(response.ID)} keepalived with TTL({response.TTL})")
        out.flush()
        if session.flag("once"):
            return
        expires_at = time.monotonic() + response.TTL
        time.sleep(response.TTL / _RENEWALS)


def _name(lease: int) -> str:
    return f"{lease & 0xFFFFFFFFFFFFFFFF:016x}"

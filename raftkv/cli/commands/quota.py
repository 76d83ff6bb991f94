"""`raftkv quota`."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, TypeVar

from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_BAD_VALUE, CommandError
from raftkv.cli.output.quotas import as_sentence, print_quotas, usage_of
from raftkv.cli.output.stdio import write_stderr
from raftkv.client import Code, EtcdError
from raftkv.client._methods import QUOTA_LIST, QUOTA_REMOVE, QUOTA_SET
from raftkv.config.numbers import parse_int, parse_size
from raftkv.display.escape import visible_prefix
from raftkv.pb import quota_pb2
from raftkv.state.mvcc.prefix_quotas import MAX_UPDATE_BYTES, byte_ceiling

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from raftkv.cli.framework.session import Session
    from raftkv.client._methods import Method

    R = TypeVar("R", bound=Message)

_MAX_LIMIT: Final = (1 << 63) - 1


def set_quota(session: Session) -> None:
    prefix = os.fsencode(session.one_argument("the prefix"))
    max_bytes, max_keys = _limit(session, "bytes", parse_size), _limit(session, "keys", parse_int)
    if not (max_bytes or max_keys):
        raise CommandError("a quota needs a limit", "Give --bytes, --keys or both", EXIT_BAD_ARGUMENTS)
    request = quota_pb2.QuotaSetRequest(prefix=prefix, max_bytes=max_bytes, max_keys=max_keys)
    response = _call(session, QUOTA_SET, request)
    usage = usage_of(response.quota)
    session.out.confirm(response, as_sentence(usage))
    if usage.fraction > 1:
        write_stderr("The prefix is already above this quota: new keys and large updates are rejected.\n")
    if max_bytes and usage.used_bytes >= byte_ceiling(max_bytes, MAX_UPDATE_BYTES):
        write_stderr(
            "It is so far above that small updates are rejected too, and Kubernetes needs those to delete objects. "
            "Set a higher quota first, and lower it as they are deleted.\n"
        )


def remove(session: Session) -> None:
    prefix = os.fsencode(session.one_argument("the prefix"))
    response = _call(session, QUOTA_REMOVE, quota_pb2.QuotaRemoveRequest(prefix=prefix))
    session.out.confirm(response, f"Quota of {visible_prefix(prefix)} removed")


def list_quotas(session: Session) -> None:
    session.no_arguments()
    response = _call(session, QUOTA_LIST, quota_pb2.QuotaListRequest())
    out, quotas = session.out, [usage_of(each) for each in response.quotas]

    def simple() -> None:
        out.lines(
            f"{each.used_bytes}, {each.max_bytes}, {each.used_keys}, {each.max_keys}, {each.prefix}" for each in quotas
        )

    out.response(response, simple, lambda: print_quotas(quotas) if quotas else out.note("No prefix has a quota."))


def _limit(session: Session, flag: str, parse: Callable[[str], int]) -> int:
    """0 without the flag. An explicit 0 is rejected, because it could mean "nothing" or "no limit"."""
    if not session.args.has(flag):
        return 0
    try:
        limit = parse(session.flag(flag))
    except ValueError as error:
        raise CommandError(f"--{flag}: {error}", code=EXIT_BAD_VALUE) from None
    if not 0 < limit <= _MAX_LIMIT:
        hint = "For no limit, leave the flag out"
        raise CommandError(f"--{flag} must be between 1 and {_MAX_LIMIT}", hint, EXIT_BAD_VALUE)
    return limit


def _call(session: Session, method: Method[R], request: Message) -> R:
    try:
        return session.call(method, request)
    except EtcdError as failure:
        if failure.code is not Code.UNIMPLEMENTED:
            raise
        raise CommandError("this server is etcd, which has no quotas for prefixes", "Check --endpoints") from failure

"""Inspect.Settings: what `raftkv member replace` carries over, and what `raftkv status` compares."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from raftkv.config.shared import redacted
from raftkv.pb import inspect_pb2
from raftkv.state.auth.errors import AuthError

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext
    from raftkv.rpc.service import Call


def settings(context: ApiContext, call: Call, _request: inspect_pb2.SettingsRequest, _message: bytes) -> None:
    shared = context.node.config.shared
    call.reply(_response(context, shared) if _is_root(context, call) else redacted_response(context))


def redacted_response(context: ApiContext) -> bytes:
    return _response(context, redacted(context.node.config.shared))


def _is_root(context: ApiContext, call: Call) -> bool:
    """Without authentication no caller is root, so paths are never revealed."""
    auth = context.auth
    if not auth.enabled:
        return False
    try:
        auth.check_root(call.identity)
    except AuthError:
        return False
    return True


def _response(context: ApiContext, values: Mapping[str, str]) -> bytes:
    listed = (inspect_pb2.Setting(name=name, value=value) for name, value in values.items())
    return context.header_now() + inspect_pb2.SettingsResponse(settings=listed).SerializeToString()

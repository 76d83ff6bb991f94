"""Inspect.Settings: what `raftkv member replace` carries over, and what `raftkv status` compares."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from raftkv.config.shared import redacted
from raftkv.pb import inspect_pb2
from raftkv.state.auth import AuthError

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext
    from raftkv.rpc.service import Call


class Settings:
    def __init__(self, context: ApiContext, shared: Mapping[str, str]) -> None:
        self._context = context
        self._shared = shared

    def settings(self, call: Call, _request: inspect_pb2.SettingsRequest, _message: bytes) -> None:
        call.reply(self._response(self._shared) if self._is_root(call) else self.redacted_response())

    def redacted_response(self) -> bytes:
        return self._response(redacted(self._shared))

    def _is_root(self, call: Call) -> bool:
        """Without authentication no caller is root, so paths are never revealed."""
        auth = self._context.auth
        if not auth.enabled:
            return False
        try:
            auth.check_root(call.identity)
        except AuthError:
            return False
        return True

    def _response(self, settings: Mapping[str, str]) -> bytes:
        listed = (inspect_pb2.Setting(name=name, value=value) for name, value in settings.items())
        return self._context.header_now() + inspect_pb2.SettingsResponse(settings=listed).SerializeToString()

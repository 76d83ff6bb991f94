"""Clients for a member, a cluster or a link."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from raftkv.client import Client

if TYPE_CHECKING:
    from raftkv.client import AsyncClient
    from raftkv.testing._sandbox import Sandbox


class Reachable:
    _sandbox: Sandbox
    _endpoints: list[str]

    @property
    def client_options(self) -> dict[str, Any]:
        """The credentials that a client needs: the paths `ca`, `cert` and `key`, and `user` and `password`."""
        return dict(self._sandbox.client_options)

    def client(self, **options: Any) -> Client:
        """A client for these endpoints, with the credentials. `options`, such as `timeout=1`, go to `Client`."""
        return Client(self._endpoints, **self._with_credentials(options))

    def async_client(self, **options: Any) -> AsyncClient:
        """Like `client`, for asyncio."""
        from raftkv.client import AsyncClient

        return AsyncClient(self._endpoints, **self._with_credentials(options))

    def _with_credentials(self, options: dict[str, Any]) -> dict[str, Any]:
        """If the test overrides the user, root's password is left out."""
        defaults = self.client_options
        if "user" in options:
            defaults.pop("password", None)
        return defaults | options

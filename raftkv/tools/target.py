"""The address of one member, with the credentials and TLS files needed to call it."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from raftkv.errors import UsageError

if TYPE_CHECKING:
    from raftkv.client import AsyncClient
    from raftkv.config.urls import Url


class Credentials(NamedTuple):
    user: str
    password: str


class Target(NamedTuple):
    url: Url
    credentials: Credentials | None = None
    dial_timeout_s: float | None = None
    cacert: str | None = None
    cert: str | None = None
    key: str | None = None
    verify: bool = True
    token: str | None = None

    def client(self, timeout_s: float) -> AsyncClient:
        """Raises UsageError."""
        from raftkv.client import AsyncClient

        user, password = self.credentials or (None, None)
        try:
            return AsyncClient(
                [str(self.url)],
                user=user,
                password=password,
                ca=self.cacert,
                cert=self.cert,
                key=self.key,
                verify=self.verify,
                token=self.token,
                timeout=timeout_s,
                connect_timeout=self.dial_timeout_s,
            )
        except ValueError as error:
            raise UsageError(str(error)) from None

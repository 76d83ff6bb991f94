"""Simple tokens (--auth-token=simple) and their users.

Log entries assign and remove tokens, the same ones on every member. The server looks up tokens of clients and lets them
expire; each member counts only its own uses. Tokens are kept in memory only: a restart loses them, and they are not
part of the applied state.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

DEFAULT_TOKEN_TTL_S: Final = 300.0


class SimpleTokens:
    """A token's lifetime starts with the next call that passes in the time: `resolve` or `expire`."""

    __slots__ = ("_fresh", "_living", "ttl_s")

    def __init__(self, ttl_s: float = DEFAULT_TOKEN_TTL_S) -> None:
        self.ttl_s = ttl_s
        """Lifetime of a token after it was assigned or last used. Set it before there are tokens."""
        self._fresh: dict[str, str] = {}
        """token -> user, for tokens whose lifetime has not started."""
        self._living: OrderedDict[str, tuple[str, float]] = OrderedDict()
        """token -> (user, time of expiry on the server's clock). The next one to expire is first."""

    def __len__(self) -> int:
        return len(self._fresh) + len(self._living)

    # --- applied on every member --------------------------------------------------------------------------------------

    def assign(self, token: str, user: str) -> None:
        self._fresh[token] = user

    def drop_user(self, user: str) -> None:
        """Remove all tokens of a user."""
        self.drop(lambda _token, owner: owner == user)

    def drop(self, is_gone: Callable[[str, str], bool]) -> None:
        """Remove each token for which `is_gone(token, user)` is true."""
        self._fresh = {token: user for token, user in self._fresh.items() if not is_gone(token, user)}
        for token in [token for token, (user, _) in self._living.items() if is_gone(token, user)]:
            del self._living[token]

    def clear(self) -> None:
        self._fresh.clear()
        self._living.clear()

    # --- the server's clock -------------------------------------------------------------------------------------------

    def resolve(self, token: str, now_s: float) -> str | None:
        """Return the user of a token and restart its lifetime. Returns None if it is unknown or has expired."""
        self.expire(now_s)
        entry = self._living.get(token)
        if entry is None:
            return None
        user = entry[0]
        self._living[token] = (user, now_s + self.ttl_s)
        self._living.move_to_end(token)
        return user

    def expire(self, now_s: float) -> None:
        """Start the lifetime of new tokens, and remove expired ones."""
        living = self._living
        for token, user in self._fresh.items():
            living[token] = (user, now_s + self.ttl_s)
        self._fresh.clear()
        while living and next(iter(living.values()))[1] <= now_s:
            living.popitem(last=False)

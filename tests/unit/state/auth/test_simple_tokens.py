"""Simple tokens with simulated time: AU-43 and AU-47."""

from __future__ import annotations

from raftkv.state.auth.tokens import DEFAULT_TOKEN_TTL_S, SimpleTokens


def test_lifetime_starts_with_the_next_call_that_passes_in_the_time() -> None:
    """AU-43."""
    tokens = SimpleTokens()
    tokens.assign("t", "alice")
    tokens.expire(1000.0)
    tokens.expire(1000.0 + DEFAULT_TOKEN_TTL_S - 0.1)
    assert len(tokens) == 1
    tokens.expire(1000.0 + DEFAULT_TOKEN_TTL_S)
    assert len(tokens) == 0


def test_each_use_restarts_the_lifetime() -> None:
    """AU-43."""
    tokens = SimpleTokens(10.0)
    tokens.assign("used", "alice")
    tokens.assign("idle", "alice")
    for now_s in (0.0, 9.0, 18.0, 27.0):
        assert tokens.resolve("used", now_s) == "alice"
    assert len(tokens) == 1
    assert tokens.resolve("idle", 27.0) is None


def test_expired_token_is_unknown_even_without_expire() -> None:
    """AU-47."""
    tokens = SimpleTokens(10.0)
    tokens.assign("t", "alice")
    assert tokens.resolve("t", 5.0) == "alice"
    assert tokens.resolve("t", 15.0) is None
    assert tokens.resolve("never", 0.0) is None


def test_tokens_expire_independently() -> None:
    tokens = SimpleTokens(10.0)
    for at in range(100):
        tokens.assign(f"t{at}", "alice")
        tokens.expire(float(at))
        assert tokens.resolve("t0", float(at)) == "alice"
        assert len(tokens) == min(at + 1, 11 if at > 9 else 10)
    assert tokens.resolve("t90", 99.0) == "alice"
    assert tokens.resolve("t89", 99.0) is None


def test_drop_user_removes_all_tokens_of_the_user() -> None:
    """AU-21."""
    tokens = SimpleTokens(10.0)
    for token, user in (("a1", "alice"), ("b1", "bob")):
        tokens.assign(token, user)
    tokens.expire(0.0)
    for token, user in (("a2", "alice"), ("b2", "bob")):
        tokens.assign(token, user)
    tokens.drop_user("alice")
    assert [tokens.resolve(token, 0.0) for token in ("a1", "a2", "b1", "b2")] == [None, None, "bob", "bob"]
    tokens.clear()
    assert tokens.resolve("b1", 0.0) is None
    assert len(tokens) == 0

"""Signed tokens (JWT): a user name, an authRevision and an expiry time, signed with a key.

Every member with the key accepts them, even one that has just started, and no member keeps a list. A member that only
has the public key accepts tokens but cannot issue any. This module does not look up users.
"""

from __future__ import annotations

import hashlib
import json
import logging
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_private_key, load_pem_public_key
from jwt import InvalidTokenError, Key, PyJWS
from jwt.algorithms import HMACAlgorithm

from raftkv.config.durations import parse_duration
from raftkv.config.model import AuthToken
from raftkv.errors import StartError
from raftkv.server.errors import NodeError
from raftkv.state.auth.errors import InvalidAuthToken
from raftkv.state.auth.identity import Identity

_log = logging.getLogger(__name__)

DEFAULT_TTL: Final = "5m"
MIN_RSA_BITS: Final = 2048
"""Shorter keys can be broken, and newer libraries reject them."""
MAX_CACHED_TOKENS: Final = 4096
"""Verified tokens that are kept in memory. When full, all are dropped."""
_MAX_REVISION: Final = 2**64 - 1

_CURVES: Final[Mapping[str, str]] = {"ES256": "secp256r1", "ES384": "secp384r1", "ES512": "secp521r1"}
"""As the library names them; openssl calls the first one prime256v1."""


class VerifyOnly(NodeError):
    """This member only has the public key, so it cannot issue tokens."""

    def __init__(self) -> None:
        super().__init__("token signing attempted with verify-only key")


class JwtTokens:
    """Created by `load_jwt`."""

    def __init__(self, method: str, ttl_s: float, signing_key: Any, verifying_key: Any) -> None:
        """`signing_key`: None for a member that only verifies."""
        self._ttl_s = ttl_s
        self._jws = _make_jws(method)
        self._signing_key = None if signing_key is None else Key.load(signing_key, method, jws=self._jws)
        self._verifying_key = Key.load(verifying_key, method, jws=self._jws)
        self._verified: dict[str, tuple[Identity, float, float]] = {}
        """token -> (identity, not before, until), in Unix time. A client sends the same token with every call, and
        verifying it would cost more than the rest of the call."""

    @property
    def signs(self) -> bool:
        return self._signing_key is not None

    def sign(self, user: str, auth_revision: int) -> str:
        """A new token. Uses no shared state, so it may run in a thread. Raises VerifyOnly."""
        if self._signing_key is None:
            raise VerifyOnly
        claims = {"username": user, "revision": auth_revision, "exp": int(time.time() + self._ttl_s)}
        return self._jws.encode(json.dumps(claims).encode(), self._signing_key)

    def verify(self, token: str) -> Identity:
        """The token's user and authRevision. Raises InvalidAuthToken, also if it has expired."""
        found = self._verified.get(token)
        if found is None:
            found = self._read(token)
            if len(self._verified) >= MAX_CACHED_TOKENS:
                self._verified.clear()
            self._verified[token] = found
        identity, not_before, until = found
        if not not_before <= time.time() < until:
            raise InvalidAuthToken
        return identity

    def _read(self, token: str) -> tuple[Identity, float, float]:
        """Check all claims: other programs with the key may sign tokens too."""
        try:
            claims = json.loads(self._jws.decode(token, self._verifying_key))
            user, revision = claims["username"], claims["revision"]
            not_before, until = claims.get("nbf", 0), claims.get("exp", float("inf"))
            if not (isinstance(user, str) and all(map(_is_number, (revision, not_before, until)))):
                raise InvalidAuthToken
            user.encode()
            identity = Identity(user, int(revision))
        except (InvalidTokenError, ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError):
            raise InvalidAuthToken from None
        if not 0 <= identity.auth_revision <= _MAX_REVISION:
            raise InvalidAuthToken
        return identity, not_before, until


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _make_jws(method: str) -> PyJWS:
    jws = PyJWS()
    if method in _SECRET_HASHES:
        jws.unregister_algorithm(method)
        jws.register_algorithm(method, _Secret(_SECRET_HASHES[method]))
    return jws


class _Secret(HMACAlgorithm):
    """Accepts any bytes as secret. The library would reject those that look like a key file, and warn about short ones
    in every call; `load_jwt` warns once."""

    def prepare_key(self, key: str | bytes) -> bytes:
        return key.encode() if isinstance(key, str) else key

    def check_key_length(self, key: bytes) -> str | None:
        return None


_SECRET_HASHES: Final[Mapping[str, Any]] = {
    "HS256": hashlib.sha256,
    "HS384": hashlib.sha384,
    "HS512": hashlib.sha512,
}


# --- keys -------------------------------------------------------------------------------------------------------------


def load_jwt(setting: AuthToken) -> JwtTokens:
    """For --auth-token=jwt,…: reads the key files. Raises StartError."""
    options = setting.options
    method = options["sign-method"]
    ttl_s = parse_duration(options.get("ttl", DEFAULT_TTL)) / 1e9
    if method in _SECRET_HASHES:
        secret = _load_secret(options["priv-key"], method)
        return JwtTokens(method, ttl_s, secret, secret)
    private = public = None
    if options.get("priv-key"):
        private = _load_key("priv-key", options["priv-key"], method, _parse_private)
        public = private.public_key()
    if options.get("pub-key"):
        public = _load_key("pub-key", options["pub-key"], method, _parse_public)
    tokens = JwtTokens(method, ttl_s, private, public)
    if tokens.signs:
        _check_key_pair(tokens, options)
    else:
        _log.warning(
            "this member can verify tokens but cannot issue them: call Authenticate on another member",
            extra={"kv": {"because": "--auth-token has a pub-key and no priv-key"}},
        )
    return tokens


def _check_key_pair(tokens: JwtTokens, options: Mapping[str, str]) -> None:
    try:
        tokens.verify(tokens.sign("", 0))
    except InvalidAuthToken:
        raise StartError(
            f"--auth-token: the priv-key {options['priv-key']} and the pub-key {options.get('pub-key')} are not a pair",
            "Derive the public key from the private one: openssl pkey -in PRIVATE -pubout -out PUBLIC",
        ) from None


def _load_secret(path: str, method: str) -> bytes:
    secret = _read_file("priv-key", path)
    if not secret:
        raise StartError(f"--auth-token: the priv-key {path} is empty", "Write a secret of random bytes into it")
    size = _SECRET_HASHES[method]().digest_size
    if len(secret) < size:
        _log.warning(
            "JWT signing secret is short and could be guessed",
            extra={"kv": {"priv_key": path, "bytes": len(secret), "recommended_bytes": size}},
        )
    return secret


def _read_file(option: str, path: str) -> bytes:
    try:
        return Path(path).read_bytes()
    except OSError as failure:
        raise StartError(
            f"--auth-token: the {option} {path} cannot be read: {failure.strerror}",
            "Specify a file that this user can read",
        ) from failure


def _load_key(option: str, path: str, method: str, parse: Callable[[bytes], Any]) -> Any:
    raw = _read_file(option, path)
    try:
        key = parse(raw)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        kind = "private key without a passphrase" if parse is _parse_private else "public key or certificate"
        raise StartError(
            f"--auth-token: the {option} {path} cannot be used: {str(error).partition('.')[0]}",
            f"It must contain a {kind} in PEM format",
        ) from error
    problem = _key_problem(key, method)
    if problem:
        raise StartError(f"--auth-token: the {option} {path} {problem}", _HINTS[method[:2]])
    return key


def _parse_private(raw: bytes) -> Any:
    return load_pem_private_key(raw, None)


def _parse_public(raw: bytes) -> Any:
    if b"BEGIN CERTIFICATE" in raw:
        return x509.load_pem_x509_certificate(raw).public_key()
    return load_pem_public_key(raw)


def _key_problem(key: Any, method: str) -> str:
    """Completes the sentence "the key …"; empty if the method can use the key."""
    if method[:2] in ("RS", "PS"):
        if not isinstance(key, rsa.RSAPrivateKey | rsa.RSAPublicKey):
            return f"is not an RSA key, which {method} needs"
        return "" if key.key_size >= MIN_RSA_BITS else f"has {key.key_size} bits, which is too short to be safe"
    if method in _CURVES:
        if not isinstance(key, ec.EllipticCurvePrivateKey | ec.EllipticCurvePublicKey):
            return f"is not an elliptic-curve key, which {method} needs"
        curve, wanted = key.curve.name, _CURVES[method]
        return "" if curve == wanted else f"is on the curve {curve}, and {method} needs {wanted}"
    if isinstance(key, ed25519.Ed25519PrivateKey | ed25519.Ed25519PublicKey):
        return ""
    return f"is not an Ed25519 key, which {method} needs"


_HINTS: Final[Mapping[str, str]] = {
    "RS": "Generate one with: openssl genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:3072 -out PRIVATE",
    "PS": "Generate one with: openssl genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:3072 -out PRIVATE",
    "ES": "Generate one with: openssl ecparam -name prime256v1 -genkey -noout -out PRIVATE (secp384r1 for ES384, "
    "secp521r1 for ES512)",
    "Ed": "Generate one with: openssl genpkey -algorithm ed25519 -out PRIVATE",
}

"""Where OpenSSL's rules for certificate chains are stricter than those of Go, which etcd applies.

Go tries every CA that has the right subject, and lets the signature decide. OpenSSL chooses one by names and key
identifiers, and never goes back. It also checks key usages and key sizes that Go ignores. `overlooked_issuer` finds the
certificates that are safe to accept anyway (see `trust`), and `difference` explains the others.

The functions raise UNREADABLE.
"""

from __future__ import annotations

import warnings
from collections.abc import Container, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from typing import Final, TypeVar

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509 import Certificate
from cryptography.x509.oid import ExtendedKeyUsageOID, ExtensionOID

# `cryptography` warns about the serial number 0, which kubeadm gives to its CAs.
warnings.filterwarnings("ignore", module=r"raftkv\.rpc\.tls\.(chains|checks|expiry|revocation)")

UNREADABLE: Final = (
    ValueError,
    TypeError,
    KeyError,
    Warning,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)
"""Exceptions that `cryptography` raises for some certificates that OpenSSL and grpcio accept."""
USAGES: Final = {"serverAuth": ExtendedKeyUsageOID.SERVER_AUTH, "clientAuth": ExtendedKeyUsageOID.CLIENT_AUTH}
MAX_CHAIN: Final = 10
"""Certificates of a chain that are examined."""
MIN_RSA_BITS: Final = 2048
MIN_CURVE_BITS: Final = 224

_NETSCAPE_TYPE: Final = x509.ObjectIdentifier("2.16.840.1.113730.1.1")
_NETSCAPE_BITS: Final = {"clientAuth": 0x80, "serverAuth": 0x40}
_Value = TypeVar("_Value", bound=x509.ExtensionType)


def parse(der: bytes) -> Certificate:
    return x509.load_der_x509_certificate(der)


def parse_pem(pem: bytes) -> list[Certificate]:
    return x509.load_pem_x509_certificates(pem)


class Authorities:
    """The trusted CAs, in the order of their file. A bundle may have hundreds, so they are parsed on demand."""

    def __init__(self, ders: Sequence[bytes]) -> None:
        self._ders: Final = ders
        self._parsed: Final[dict[bytes, Certificate]] = {}

    def named(self, subject: x509.Name) -> list[Certificate]:
        encoded = subject.public_bytes()
        found = [each for each in self._ders if encoded in each]
        self._parsed.update({each: parse(each) for each in found if each not in self._parsed})
        return [self._parsed[each] for each in found if self._parsed[each].subject == subject]


# --- what can be accepted ---------------------------------------------------------------------------------------------


def overlooked_issuer(
    leaf: Certificate, authorities: Authorities, revoked: Container[Certificate]
) -> Certificate | None:
    """The trusted CA that signed `leaf`, if OpenSSL would not find it, and if to trust `leaf` itself grants nothing
    that the CA has not granted. So `leaf` must be unable to sign, and the CA must have no constraints to enforce."""
    candidates = [each for each in authorities.named(leaf.issuer) if is_current(each)]
    if any(_identifies(leaf, each) and not _looks_self_signed(leaf, each) for each in candidates):
        return None
    if _can_sign(leaf) or not _has_strong_hash(leaf):
        return None
    usable = [each for each in candidates if _is_plain_ca(each) and each not in revoked and signed(each, leaf)]
    return max(usable, key=lambda each: each.not_valid_after_utc, default=None)


def trusted_issuer(
    chain: Sequence[Certificate], authorities: Authorities, revoked: Container[Certificate], *, any_date: bool = False
) -> Certificate | None:
    """The trusted CA to which the signatures lead from the leaf, through the rest of `chain`. If there are several, one
    that is not revoked. Only for chains that a handshake has verified: it checks no constraints.

    `any_date`: also a CA that has expired since."""
    reached, rest = [chain[0]], [each for each in chain[1:MAX_CHAIN] if _can_sign(each)]
    for child in reached:
        candidates = [each for each in authorities.named(child.issuer) if any_date or is_current(each)]
        signers = [each for each in candidates if signed(each, child)]
        if signers:
            return min(signers, key=lambda each: each in revoked)
        reached += [each for each in rest if each not in reached and signed(each, child)]
    return None


def _can_sign(certificate: Certificate) -> bool:
    """Whether OpenSSL might use it as a CA, once it is trusted."""
    if constraints := _extension(certificate, x509.BasicConstraints):
        return constraints.ca
    usage = _extension(certificate, x509.KeyUsage)
    is_v1 = certificate.version is x509.Version.v1
    return is_v1 or (usage is not None and usage.key_cert_sign) or _netscape_type(certificate) is not None


def _is_plain_ca(ca: Certificate) -> bool:
    constraints, usage = _extension(ca, x509.BasicConstraints), _extension(ca, x509.KeyUsage)
    extended = _extension(ca, x509.ExtendedKeyUsage)
    understood = (ExtensionOID.BASIC_CONSTRAINTS, ExtensionOID.KEY_USAGE, ExtensionOID.EXTENDED_KEY_USAGE)
    return (
        (constraints.ca if constraints else ca.version is x509.Version.v1)
        and (usage is None or usage.key_cert_sign)
        and (extended is None or all(each in extended for each in USAGES.values()))
        and _extension(ca, x509.NameConstraints) is None
        and all(each.oid in understood or not each.critical for each in ca.extensions)
        and _has_strong_key(ca)
    )


def _has_strong_hash(certificate: Certificate) -> bool:
    algorithm = certificate.signature_hash_algorithm  # None for Ed25519
    return algorithm is None or algorithm.name in ("sha256", "sha384", "sha512")


def _has_strong_key(certificate: Certificate) -> bool:
    key = certificate.public_key()
    if isinstance(key, rsa.RSAPublicKey):
        return key.key_size >= MIN_RSA_BITS
    if isinstance(key, ec.EllipticCurvePublicKey):
        return key.key_size >= MIN_CURVE_BITS
    return isinstance(key, ed25519.Ed25519PublicKey)


# --- what cannot ------------------------------------------------------------------------------------------------------


def difference(chain: Sequence[Certificate], authorities: Authorities, usage: str) -> str | None:
    """Why OpenSSL rejects a chain that Go may accept, and what to do. None: there is no known reason.

    `chain`: what its owner sends, the leaf first. `usage`: a key of USAGES.
    """
    return next(_differences(chain[:MAX_CHAIN], authorities, usage), None)


def short_key(chain: Sequence[Certificate]) -> str | None:
    """Like `difference`, for the key sizes alone."""
    for each in chain:
        key = each.public_key()
        if isinstance(key, rsa.RSAPublicKey) and key.key_size < MIN_RSA_BITS:
            return f"{_name(each)} has an RSA key of {key.key_size} bits. Replace it with one of {MIN_RSA_BITS} or more"
    return None


def _differences(chain: Sequence[Certificate], authorities: Authorities, usage: str) -> Iterator[str]:
    path = _path(chain, authorities)
    if why := short_key(path):
        yield why
    yield from _usage_differences(path, usage)
    if overlooked_issuer(path[0], authorities, frozenset()) is None:
        for child, parent in pairwise(path):
            yield from _issuer_differences(child, parent, authorities)


def _path(chain: Sequence[Certificate], authorities: Authorities) -> list[Certificate]:
    """From the leaf to a trusted CA, or else the leaf alone. Only good for explanations: links within `chain` go by
    name, because a stranger chooses those keys, and could make them slow to use."""
    path, rest = [chain[0]], [each for each in chain[1:] if is_current(each)]
    while True:
        last = path[-1]
        signers = [each for each in authorities.named(last.issuer) if is_current(each) and signed(each, last)]
        if signers:
            return path if last in signers else [*path, max(signers, key=lambda each: _identifies(last, each))]
        parents = [each for each in rest if each.subject == last.issuer and each not in path]
        if not parents:
            return path[:1]
        path.append(parents[0])


def _issuer_differences(child: Certificate, parent: Certificate, authorities: Authorities) -> Iterator[str]:
    if _looks_self_signed(child, parent):
        yield (
            f"{_name(child)} has the same subject as its CA and no authority key identifier, so it counts as "
            "self-signed. Reissue it with another subject"
        )
    if not _identifies(child, parent):
        yield (
            f"the authority key identifier of {_name(child)} does not match its CA, which may have been renewed. "
            "Reissue it from the current CA"
        )
    trusted = authorities.named(child.issuer)
    matching = [each for each in trusted if _identifies(child, each)]
    chosen = next(filter(is_current, matching), None)
    if chosen is not None and not signed(chosen, child):
        yield (
            f"several CAs have the same subject {_name(parent)}, and {_name(child)} has no authority key identifier "
            "to choose one. Reissue it with that extension"
        )
    if matching and chosen is None:
        yield f"the CA file has an expired copy of {_name(parent)}, which hides the valid one. Remove it from the file"


def _usage_differences(path: Sequence[Certificate], usage: str) -> Iterator[str]:
    for each in path:
        extended = _extension(each, x509.ExtendedKeyUsage) or ()
        if ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE in extended and USAGES[usage] not in extended:
            yield f"{_name(each)} has anyExtendedKeyUsage, which does not count as {usage}. Reissue it with {usage}"
    leaf = path[0]
    allowed = _extension(leaf, x509.KeyUsage)
    if allowed and not (
        allowed.digital_signature or allowed.key_agreement or (allowed.key_encipherment and usage == "serverAuth")
    ):
        yield f"the key usage of {_name(leaf)} lacks digitalSignature. Reissue it with that usage"
    netscape = _netscape_type(leaf)
    if netscape is not None and not netscape & _NETSCAPE_BITS[usage]:
        yield f"the nsCertType of {_name(leaf)} forbids {usage}. Reissue it without that extension"


# --- single certificates ----------------------------------------------------------------------------------------------


def _identifies(child: Certificate, parent: Certificate) -> bool:
    """Whether nothing in the authority key identifier of `child` contradicts `parent`."""
    wanted = _extension(child, x509.AuthorityKeyIdentifier)
    if wanted is None:
        return True
    own = _extension(parent, x509.SubjectKeyIdentifier)
    return (
        (own is None or wanted.key_identifier in (None, own.digest))
        and wanted.authority_cert_serial_number in (None, parent.serial_number)
        and (not wanted.authority_cert_issuer or x509.DirectoryName(parent.issuer) in wanted.authority_cert_issuer)
    )


def _looks_self_signed(child: Certificate, parent: Certificate) -> bool:
    """OpenSSL decides that without checking the signature."""
    same_algorithm = child.public_key_algorithm_oid == parent.public_key_algorithm_oid
    return child.subject == child.issuer and _identifies(child, child) and same_algorithm


def signed(ca: Certificate, certificate: Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(ca)
    except (InvalidSignature, *UNREADABLE):
        return False
    return True


def is_current(certificate: Certificate, ago: timedelta = timedelta()) -> bool:
    return certificate.not_valid_before_utc <= datetime.now(UTC) - ago < certificate.not_valid_after_utc


def _extension(certificate: Certificate, kind: type[_Value]) -> _Value | None:
    return next((each.value for each in certificate.extensions if isinstance(each.value, kind)), None)


def _netscape_type(certificate: Certificate) -> int | None:
    """The flags of that extension: the last byte of a bit string."""
    return next((each.value.public_bytes()[-1] for each in certificate.extensions if each.oid == _NETSCAPE_TYPE), None)


def _name(certificate: Certificate) -> str:
    return repr(certificate.subject.rfc4514_string()[:200])

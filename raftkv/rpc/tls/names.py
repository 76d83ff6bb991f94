"""ALPN protocol names, and the common name of a certificate.

Servers without TLS import this module too, so it must import nothing heavy.
"""

from __future__ import annotations

from typing import Any, Final

ALPN_HTTP2: Final = "h2"
ALPN_HTTP1: Final = "http/1.1"


def common_name_in(certificate: dict[str, Any]) -> str | None:
    """The common name in a certificate as `SSLObject.getpeercert` returns it. If there are several, the last one, as in
    Go: Active Directory writes `CN=Users` before the name of the user."""
    names = [str(value) for part in certificate.get("subject", ()) for key, value in part if key == "commonName"]
    return names[-1] if names else None

"""The console of the Compose cluster with TLS and a password, opened as the manual says."""

import json
import secrets
import ssl
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import pkcs12

from raftkv.system.certificates import KeyPair
from tests.e2e.deploy.checkout import Checkout, copy_sources
from tests.e2e.deploy.compose_support import skip_without_docker
from tests.support.manual import examples, section
from tests.support.patience import PATIENCE_S

pytestmark = [pytest.mark.docker, pytest.mark.timeout(1200)]


@pytest.fixture
def checkout(tmp_path: Path) -> Iterator[Checkout]:
    skip_without_docker()
    copy_sources(tmp_path)
    (tmp_path / "password").write_text("secret")
    (tmp_path / "password").chmod(0o644)
    checkout = Checkout(tmp_path, 3)
    checkout.environment |= {
        "COMPOSE_PROJECT_NAME": f"raftkv-console-{secrets.token_hex(4)}",
        "RAFTKV_ROOT_PASSWORD_FILE": str(tmp_path / "password"),
    }
    yield checkout
    checkout.cluster("down -v -t 1")


def test_the_certificate_for_a_browser_allows_a_login(checkout: Checkout, tmp_path: Path) -> None:
    name = checkout.environment["COMPOSE_PROJECT_NAME"]
    text = section("docs/guide/console.md", "Under Compose with TLS").replace("raftkv-browser", name)
    export, *steps = examples(text.replace("~/", f"{tmp_path}/"))
    checkout.output(f"{export.command}; docker compose up -d --wait")
    for step in steps:
        assert step.shows(checkout.output(f"{export.command}; {step.command}") + "\n"), step.command

    files = tmp_path / name
    password = (files / "browser.password").read_bytes().strip()
    key, cert, _ = pkcs12.load_key_and_certificates((files / "browser.p12").read_bytes(), password)
    imported = tmp_path / "imported.pem", tmp_path / "imported.key"
    KeyPair(cert, key).save(*imported)
    context = ssl.create_default_context(cafile=files / "ca.pem")
    context.load_cert_chain(*imported)
    with closing(HTTPSConnection("127.0.0.1", checkout.ports[0], timeout=PATIENCE_S, context=context)) as connection:

        def post(path: str, body: str, **headers: str) -> dict[str, str]:
            connection.request("POST", path, body, headers)
            return dict(json.load(connection.getresponse()))

        assert "verdict" not in post("/v3/inspect/cluster", "{}")
        token = post("/v3/auth/authenticate", '{"name": "root", "password": "secret"}')["token"]
        assert "verdict" in post("/v3/inspect/cluster", "{}", Authorization=token)

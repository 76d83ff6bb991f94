"""The console of a member that requires client certificates, and of one behind a proxy with a path prefix."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.testing import Cluster
from tests.e2e.console.browser_support import Browser, open_browser, url_of
from tests.e2e.console.reverse_proxy import PREFIX, proxy
from tests.support.cli import run_cli
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server, free_port

KEY, VALUE = "app/greeting", "hello, browser"
OVERVIEW = "orders all writes"
PASSWORD = "secret"


def shows_overview_and_keys(browser: Browser) -> None:
    browser.wait_for(OVERVIEW)
    browser.go(url_of("app/"))
    browser.wait_for("greeting")
    browser.go(url_of(KEY))
    browser.wait_for(VALUE)


# --- client certificates ----------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def tls(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory that the manual's commands create."""
    if not (shutil.which("certutil") and shutil.which("pk12util")):
        pytest.skip("it needs certutil and pk12util (Debian's libnss3-tools)")
    directory = tmp_path_factory.mktemp("certs")
    for line in ("certs tls db1=db1.test,127.0.0.1 root", "certs tls console --browser"):
        done = run_cli(line.split(), cwd=directory)
        assert done.returncode == 0, done.stderr
    return directory / "tls"


@pytest.fixture
def port() -> int:
    return free_port()


@pytest.fixture
def admin(tls: Path, port: int, tmp_path: Path) -> Iterator[Client]:
    """Starts a member that requires certificates at `port`, and returns a client that its certificate makes root."""
    flags = [f"--cert-file={tls}/db1/cert.pem", f"--key-file={tls}/db1/key.pem", f"--trusted-ca-file={tls}/db1/ca.pem"]
    member, url = Server(RAFTKV, tmp_path / "member", [*flags, "--client-cert-auth"]), f"https://127.0.0.1:{port}"
    member.client_url = f"{member.client_url},{url}"  # `start` calls it without TLS
    files = {"ca": f"{tls}/root/ca.pem", "cert": f"{tls}/root/cert.pem", "key": f"{tls}/root/key.pem"}
    try:
        member.start()
        with Client(url, timeout=PATIENCE_S, **files) as client:
            client.put(KEY, VALUE)
            yield client
    finally:
        member.stop()


def browser_with(home: Path, authority: Path, certificate: Path | None = None) -> closing[Browser]:
    """Imports into Chromium's database what its settings page would. `certificate`: a directory of `raftkv certs`."""
    database = home / ".pki" / "nssdb"
    database.mkdir(parents=True)
    commands = [
        ["certutil", "-N", "--empty-password"],
        ["certutil", "-A", "-n", "raftkv", "-t", "C,,", "-i", authority],
    ]
    if certificate is not None:
        commands.append(["pk12util", "-i", certificate / "browser.p12", "-w", certificate / "browser.password"])
    for command in commands:
        subprocess.run([*command, "-d", f"sql:{database}"], check=True, stdin=subprocess.DEVNULL)
    return closing(open_browser(home=home))


def load_error(browser: Browser, url: str) -> str:
    """Empty if the page has loaded. The driver raises the error if it notices it before the command returns."""
    from selenium.common.exceptions import WebDriverException

    try:
        return str(browser.driver.execute_cdp_cmd("Page.navigate", {"url": url}).get("errorText", ""))
    except WebDriverException as failure:
        return str(failure.msg).splitlines()[0].removeprefix("unknown error: ")


@pytest.mark.usefixtures("admin")
def test_without_a_certificate_the_page_does_not_load(tls: Path, port: int, tmp_path: Path) -> None:
    with browser_with(tmp_path, tls / "console" / "ca.pem") as browser:
        # In TLS 1.3 the browser sends its request before it is rejected, and may see the connection end first.
        error = load_error(browser, f"https://db1.test:{port}/console")
        assert error.startswith(("net::ERR_BAD_SSL_CLIENT_AUTH_CERT", "net::ERR_SOCKET_", "net::ERR_CONNECTION_"))


def test_the_certificate_for_a_browser_opens_the_console(admin: Client, tls: Path, port: int, tmp_path: Path) -> None:
    with browser_with(tmp_path, tls / "console" / "ca.pem", tls / "console") as browser:
        browser.open(f"db1.test:{port}", scheme="https")
        shows_overview_and_keys(browser)
        assert browser.errors() == []

        admin.auth.add_user("root", PASSWORD)
        admin.auth.grant_role("root", "root")
        admin.auth.enable()
        browser.open(f"127.0.0.1:{port}", scheme="https")  # the certificate names no user, so it replaces no login
        browser.log_in("root", PASSWORD)
        shows_overview_and_keys(browser)

        # So the browser does verify the member.
        assert load_error(browser, f"https://other.test:{port}/console") == "net::ERR_CERT_COMMON_NAME_INVALID"


# --- a path prefix ----------------------------------------------------------------------------------------------------


def test_behind_a_proxy_every_request_stays_below_the_prefix(browser: Browser) -> None:
    outside: list[str] = []
    with Cluster(1, auth=True) as cluster, proxy(cluster.endpoints[0], keeps_host=True, outside=outside) as url:
        with cluster.client(timeout=PATIENCE_S) as client:
            client.put(KEY, VALUE)
        base = url.replace("127.0.0.1", "proxy.test") + PREFIX

        browser.driver.get(f"{base}/")
        browser.log_in("root", cluster.client_options["password"])
        shows_overview_and_keys(browser)
        assert browser.driver.current_url.startswith(f"{base}/console#")

        browser.driver.refresh()
        browser.wait_for(VALUE)

        browser.driver.get(f"{base}/console/{url_of(KEY)}")
        browser.wait_for(VALUE)
        assert browser.driver.current_url.startswith(f"{base}/console#")

        for view in ("Traffic", "Watchers", "Leases", "Overview"):
            browser.click(view)
        browser.wait_for(OVERVIEW)
        browser.click("Log out")
        browser.fill("User", "root")
    assert outside == []

"""What both tests of the alerts need: the findings of `raftkv status`, certificates, and a cluster at rest."""

import json
from collections.abc import Iterable
from datetime import timedelta
from pathlib import Path
from typing import Any

from raftkv.system.certificates import KeyPair, create_ca, issue, write_private
from tests.e2e.metrics.scrape_support import Page, scrape
from tests.support.certificates import LOCAL
from tests.support.cli import run_cli
from tests.support.waiting import wait_until

YEAR = timedelta(days=365)
CHECKS = "raftkv_state_hash_checks_total"


def status(endpoints: Iterable[str], *flags: str) -> dict[str, Any]:
    """The report of `raftkv status`. It is empty if no member has responded."""
    return json.loads(run_cli(("status", "-o", "json", f"--endpoints={','.join(endpoints)}", *flags)).stdout or "{}")


def wait_for_metric(port: int, name: str, value: float, /, **labels: str) -> None:
    wait_until(f"{name} {labels} is {value}", lambda: scrape(port).value(name, **labels) == value)


def wait_for_increase(port: int, name: str, **labels: str) -> None:
    before = scrape(port).value(name, **labels)
    wait_until(f"{name} {labels} increases", lambda: scrape(port).value(name, **labels) > before)


def wait_for_heartbeats(ports: Iterable[int]) -> None:
    """Until each follower has had one, so that a step that is repeated has them too."""
    for port in ports:
        if not scrape(port).value("etcd_server_is_leader"):
            wait_for_increase(port, CHECKS)


def is_in_step(page: Page) -> bool:
    """The member is connected to all others, and has nothing left to apply. A backup service always passes."""
    return "raftkv_backup_revision" in page.types or (
        page.value("etcd_server_has_leader") == 1
        and page.value("etcd_network_active_peers") == page.value("etcd_network_known_peers") - 1
        and page.value("raftkv_voters_serving") == page.value("raftkv_voters")
        and page.value("etcd_server_proposals_committed_total") == page.value("etcd_server_proposals_applied_total")
    )


def new_ca(path: Path, left: timedelta = 10 * YEAR, age: timedelta = timedelta(days=1)) -> KeyPair:
    ca = create_ca("ca", left, backdate=age)
    write_private(path, ca.cert_pem)
    return ca


def new_certificate(ca: KeyPair, name: str, left: timedelta = YEAR, age: timedelta = timedelta(minutes=5)) -> KeyPair:
    return issue(ca, name, LOCAL, left, backdate=age)

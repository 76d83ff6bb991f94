from __future__ import annotations

from collections.abc import Iterator

import pytest

from raftkv.client import Client
from raftkv.testing import Cluster
from tests.e2e.console.browser_support import Browser, open_browser
from tests.support.patience import PATIENCE_S


@pytest.fixture(scope="module")
def shared_browser() -> Iterator[Browser]:
    opened = open_browser()
    yield opened
    opened.close()


@pytest.fixture
def browser(shared_browser: Browser) -> Iterator[Browser]:
    """Starting Chromium takes longer than most tests."""
    yield shared_browser
    shared_browser.reset()


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(3) as started:
        yield started


@pytest.fixture(scope="module")
def client(cluster: Cluster) -> Iterator[Client]:
    with Client(cluster.members[0].endpoint, timeout=PATIENCE_S) as connected:
        yield connected

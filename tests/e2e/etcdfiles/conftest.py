"""The archives, each unpacked once."""

from __future__ import annotations

import pytest

from tests.e2e.etcdfiles.support import ARCHIVES, EtcdFiles, unpack


@pytest.fixture(scope="session", params=ARCHIVES, ids=lambda path: path.name.removesuffix(".tar.xz"))
def files(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> EtcdFiles:
    """The files that an etcd has written. Tests must not modify them."""
    return unpack(request.param, tmp_path_factory.mktemp("etcd"))

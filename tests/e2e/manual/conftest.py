from contextlib import chdir, closing

import pytest

from tests.e2e.manual.support import Machines


@pytest.fixture
def machines(tmp_path_factory):
    """db1, db2 and db3, installed but not started."""
    directory = tmp_path_factory.mktemp("machines")
    with closing(Machines(directory)) as machines, chdir(directory):
        yield machines

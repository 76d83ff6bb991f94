"""The cluster's version is that of its lowest member (F-76)."""

import pytest

from raftkv.server.cluster.cluster_version import due_version
from raftkv.version import FIRST_CLUSTER_VERSION as FIRST
from raftkv.version import PROTOCOL_VERSION


@pytest.mark.parametrize(
    ("current", "others", "due"),
    [
        ("", [], PROTOCOL_VERSION),
        ("", [None, None], PROTOCOL_VERSION),
        ("", [None, FIRST], FIRST),
        (PROTOCOL_VERSION, [PROTOCOL_VERSION, None], None),
        (PROTOCOL_VERSION, [PROTOCOL_VERSION, FIRST], FIRST),
        (FIRST, [PROTOCOL_VERSION, FIRST], None),
        (FIRST, [PROTOCOL_VERSION, None], None),
        (FIRST, [PROTOCOL_VERSION, PROTOCOL_VERSION], PROTOCOL_VERSION),
        (PROTOCOL_VERSION, [PROTOCOL_VERSION, "3.7.0"], "3.7.0"),
        ("3.7.0", [PROTOCOL_VERSION, None], None),
        (FIRST, [], PROTOCOL_VERSION),
        (PROTOCOL_VERSION, ["3.10.0"], None),
    ],
)
def test_lowest_member_version_decides(current: str, others: list[str | None], due: str | None) -> None:
    assert due_version(current, others) == due

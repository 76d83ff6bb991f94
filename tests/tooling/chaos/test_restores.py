"""The checker of restores."""

import pytest

from chaos.checkers.restores import Copy, Write, check
from chaos.checkers.verdict import Result

STORED = {b"a": b"1"}


@pytest.mark.parametrize(
    ("last", "copy", "failed"),
    [
        (201, Copy(STORED, 2), []),
        (200, Copy(STORED, 2), ["no revision is given out twice"]),
        (201, Copy(STORED, 1), ["watchers are told to list again"]),
        (201, Copy(STORED | {b"lost": b""}, 2), ["watchers are told to list again"]),
    ],
)
def test_verdicts(last, copy, failed):
    writes = [Write(0, 5), Write(1, 100), Write(1, 200), Write(2, last)]
    assert [each.law for each in check(2, writes, STORED, {"m1": copy}) if each.result is Result.FAILED] == failed

"""Every command, flag, route, metric and Python name of an earlier release is still offered."""

import pytest

from tests.e2e.releases.surface import offered, released

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


def test_every_released_line_holds() -> None:
    assert len(released()) >= 7324, "the listing only grows, and had that many lines in 0.4.0"
    lines = offered()
    missing = released() - lines
    # A flag may lose its effect, if it is still accepted and its help says so.
    described = {" ".join(line.split()[1:3]) for line in lines if line.startswith("kind ")}
    assert not {line for line in missing if line.removeprefix("effective ") not in described}

"""The listing has every command, flag, route, metric and Python name, so that a removal shows in a diff."""

import pytest

from tests.e2e.releases.surface import offered, released

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


def test_the_listing_describes_the_present_surface() -> None:
    assert offered() == released(), "if the change is intended, run: python -m tests.e2e.releases.surface"

"""Every command, flag, route, metric and Python name of an earlier release is still offered."""

import pytest

from tests.e2e.releases.surface import LISTINGS, offered

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


def test_every_line_of_every_listing_holds() -> None:
    lines = offered()
    assert {each.stem for each in LISTINGS} >= {"0.3.0", "7a886dad", "f3c2af7"}
    missing = {line for listing in LISTINGS for line in listing.read_text().splitlines()} - lines
    # A flag may lose its effect, if it is still accepted and its help says so.
    described = {" ".join(line.split()[1:3]) for line in lines if line.startswith("kind ")}
    assert not {line for line in missing if line.removeprefix("effective ") not in described}

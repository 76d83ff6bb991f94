"""Writes the listing of this checkout for the tests of later releases: `make release-data`."""

from pathlib import Path

from tests.e2e.releases.support import unreleased_version
from tests.e2e.releases.surface import offered

listing = Path(__file__).with_name(f"{unreleased_version()}.txt")
lines = sorted(offered())
listing.write_text("".join(f"{line}\n" for line in lines))
print(f"{listing}: {len(lines):,} lines.")

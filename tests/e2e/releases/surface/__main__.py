"""Adds what this checkout offers to the listing, for the tests of later releases: `make release-data`."""

from tests.e2e.releases.support import unreleased_version
from tests.e2e.releases.surface import LISTING, offered, released

version, earlier = unreleased_version(), released()
added = offered() - earlier
LISTING.write_text("".join(f"{line}\n" for line in sorted(earlier | added)))
print(f"{LISTING}: {version} adds {len(added):,} lines to {len(earlier):,}.")

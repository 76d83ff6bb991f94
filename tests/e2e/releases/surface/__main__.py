"""Writes what this checkout offers into the listing."""

from tests.e2e.releases.surface import LISTING, offered, released

listed, lines = released(), offered()
LISTING.write_text("".join(f"{line}\n" for line in sorted(lines)))
print(f"{LISTING}: {len(lines - listed):,} lines added, {len(listed - lines):,} removed.")

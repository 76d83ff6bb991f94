"""The initial copy of all keys."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.client import Compacted
from raftkv.tools.migrate.side import prefetched
from raftkv.tools.migrate.writer import puts

if TYPE_CHECKING:
    from raftkv.tools.migrate.journal import Journal
    from raftkv.tools.migrate.progress import Progress
    from raftkv.tools.migrate.side import Side
    from raftkv.tools.migrate.writer import Writer


async def copy(source: Side, writer: Writer, journal: Journal, progress: Progress) -> None:
    """Resumes from the journal. All pages are read at one revision. If the source compacts it meanwhile, the rest are
    read at a later one; replaying the changes after the first revision still leads to a consistent state."""
    start = journal.state.copied_to
    assert start is not None
    revision = journal.state.revision
    while True:
        try:
            async for page in prefetched(source.pages(revision, start)):
                progress.total = max(progress.total, progress.keys + page.count)
                if not page.kvs:
                    break
                await writer.write_concurrently(puts(page.kvs, source.reserved))
                start = page.kvs[-1].key + b"\0"
                await journal.save(journal.state._replace(copied_to=start))
                progress.keys += len(page.kvs)
                progress.bytes += sum(len(kv.value) for kv in page.kvs)
            break
        except Compacted:
            revision = await source.newest()
    await journal.save(journal.state._replace(copied_to=None))

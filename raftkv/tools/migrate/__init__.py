"""`raftkv import`: migrates a running cluster to another one.

The migration relies on one invariant. The journal, a reserved key in the target, holds a revision of the source, and
**every key in the target has the value that it had in the source at that revision or later**. So replaying the changes
after that revision in order always leads to the newest state: after the initial copy, a crash, or a repair. If the
source has compacted those changes, comparing and repairing both sides leads there too.

summary          the final report
migration        one import: preflight, copy, follow, compare, finish
  preflight      resumes an earlier import, or starts a new one
  change_feed    watches the source
  comparison     finds the differences between both sides
writer           writes changes in transactions that fit the target's limits
leases           mirrors the leases of the source in the target
journal          records progress, and fences off an earlier import
checks           the preconditions for writing
side             the source or the target: retried calls and paged reads
"""

"""Background work: checkpoints, compaction, lease expiry, disk space, and the memory budget for large responses."""

"""Background work: checkpoints, compaction, disk space, and the memory budget for large responses."""

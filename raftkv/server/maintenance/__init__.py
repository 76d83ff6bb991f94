"""Work beside the requests: checkpoints, compaction, leases, free space, and the memory of large answers."""

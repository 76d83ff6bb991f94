"""The load generators of the scenarios. The reference benchmark has its own, in Go: bench/etcd_module/load."""

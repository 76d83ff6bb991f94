"""A member's on-disk storage: the WAL and the LMDB backend."""

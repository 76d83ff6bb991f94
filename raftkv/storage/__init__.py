"""What a member keeps on disk: the WAL and the LMDB backend."""

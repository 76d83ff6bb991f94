"""raftkv.storage.wal: the write-ahead log on disk.

`wal` writes it, `reader` reads it back and distinguishes torn writes from corruption, `records` has the format, and
`files` creates and removes the segment files.
"""

"""The store on disk: LMDB, its tables, and durability by checkpoints. It opens only the current format.

Read in this order:

    schema.py         every table, and the layout of its keys and values
    table.py          access to records; checked_table.py verifies the checksums of checksums.py and header.py
    backend.py        the open store: transactions, checkpoints, snapshots
    pins.py           read transactions that outlive the next commit
    durability/       checkpoints and crash recovery
    integrity/        verifies and reads a store at rest, of any format; scrub.py verifies the open one
    space/            disk space, reserved before it is needed
    snapshot/         snapshots (sending, receiving, files) and defragmentation
    environment.py    LMDB's settings; lmdb_file.py is its file format, handles.py the names of its types
"""

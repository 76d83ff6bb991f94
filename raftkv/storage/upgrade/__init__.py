"""Stores of formats 1 and 2, which the backend does not open.

    conversion.py   rewrites one in the current format, before a member or a tool writes to it
    old_store.py    reads an intact one in place, for commands that only describe a snapshot
    old_remains.py  reads a corrupt one, for a salvage

Both formats have the tables of format 3, but no checksums, and `meta` shares its table with the schema version. Format
1 also kept the value of a live key in `current`, and may lack `times`. Release 0.7.0 converted in the background, so
its snapshots may still have an old format.
"""

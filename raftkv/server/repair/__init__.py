"""Repairs a member whose store or WAL is corrupt, from its peers and while it is offline.

    startup.py            opens the data directory, and repairs it first if necessary
    rebuild.py            replaces the store, and a lost WAL; `raftkv rebuild` runs it too
    salvage.py            builds a store from the records that verify, when no peer has an intact one
    salvage_decision.py   whether it may do so
    survey.py             asks the peers what a member without a WAL may have promised them
    marker.py             the durable record that a running member has found corruption
    identity.py           a copy of the ids and peer URLs, for when the store or the WAL cannot be read
    kept_files.py         the corrupt files, kept for inspection
    history.py            the finished repairs

docs/internals/design.md explains why this is safe.
"""

"""Scheduled backups: a base snapshot, followed by every entry of the Raft log, for point-in-time recovery.

Read in this order:

    catalog.py     the files of a backup, and which of them a restore needs
    position.py    how a history is identified
    terms.py       the proof that one history continues another; tracing.py finds it for those of earlier releases
    service.py     streams the Raft log from a member, and writes it to a target every second
    bases.py       base snapshots
    logfile.py     files of log entries; these and the bases may be encrypted (raftkv/storage/encryption.py)
    expiry.py      deletes old files, once what replaces them was read back
    replay.py      builds a snapshot at any revision or time; choice.py says from which histories
    verify.py      checks that the files are consistent and restorable; drill.py does so on a schedule
    targets/       directories, and S3-compatible storage
"""

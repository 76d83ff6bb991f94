"""Scheduled backups: a copy of the store, and behind it every entry of the log.

Read in this order:

    catalog.py     what a backup consists of, and which part of it restores a moment
    position.py    how a history is identified
    service.py     reads the log of a member, and writes it to a target every second
    bases.py       copies of the store
    logfile.py     files with entries of the log; these and the bases may be encrypted (raftkv/storage/encryption.py)
    replay.py      makes a snapshot of any revision or time
    verify.py      checks that the files fit together and restore; drill.py does so on a schedule
    targets/       directories, and S3-compatible storage
"""

"""The files of etcd, as etcd 3.4 to 3.7 write them. raftkv reads them, and writes snapshots.

buckets.py      the names and layouts in the database (member/snap/db, and every snapshot)
database.py     the content of a database: keys with their history, leases, users, alarms
conversion.py   writes that content as a store of raftkv
export.py       the reverse: raftkv's tables as such a database
snapshot.py     starts a process that sends this database (snapshot_child.py), and reads what comes
log.py          the log (member/wal): which entries there are, and which of them are committed
membership.py   who belongs to the cluster, according to both
recognition.py  whether a directory is that of an etcd
directory.py    a member's data directory: finds out what a start of etcd would use
"""

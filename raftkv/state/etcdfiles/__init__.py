"""etcd's on-disk files, as written by etcd 3.4 to 3.7. raftkv reads them, and writes snapshots.

buckets.py      the names and layouts in the database (member/snap/db, and every snapshot)
database.py     the content of a database: keys with their history, leases, users, alarms
conversion.py   writes that content as a raftkv store
export.py       the reverse: raftkv's tables as such a database
snapshot.py     starts a process that sends this database (snapshot_child.py), and reads its output
wal.py          the WAL (member/wal): which entries there are, and which of them are committed
membership.py   who belongs to the cluster, according to both
recognition.py  detects etcd data directories
directory.py    a member's data directory: determines what etcd would use on startup
"""

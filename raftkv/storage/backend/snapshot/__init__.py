"""Snapshots and other copies of the store.

reader            reads a snapshot of the open store as a byte stream, for sending it
live_store        reads the tables of the open store from another process
received          a snapshot from a peer, until it is installed
defragmentation   a copy without free pages, which replaces the store
changes           what differs between two snapshots, so that the copy can catch up
intervals         how many of its pages hold an interval of keys
new_store         bulk-loads a new store
snapshot_file     a snapshot file as etcd's clients write it: the store, then its checksum
saved_store       reads the store in such a file
child_process     runs some of this work in a child process
"""

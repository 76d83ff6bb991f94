"""Stores in other files than the open one.

hot_copy          the open store as the bytes of a file, to be sent away
defragmentation   a copy without free pages, which takes the place of the store
received          a copy of another member's store, until it takes the place of this member's own
facts             which store a data file holds
snapshot_file     a snapshot as etcd's clients write it: the store, then its checksum
saved_store       reads the store in such a file
child_process     runs some of this in a process of its own
"""

"""raftkv.raft: the Raft consensus protocol, without any I/O.

It decides which member leads, which entries are committed, and which members belong to the cluster. It uses only the
standard library, and nothing in it reads a clock, draws random numbers, opens a file or waits. `raftkv.server` does
that.

Read `types` first, above all `Ready`; then `rawnode`, the interface; then `raft`, the protocol. The other modules
support it:

    log         entries on disk and in memory; what is committed and applied
    storage     the part of the log that is on disk
    progress    what a leader knows about each member
    quorum      majorities
    confchange  membership changes and their encoding
    read_only   reads that wait for a quorum

There are no leader leases for reads, because safety would then depend on clocks. Other packages encode the messages
(`raftkv.raft.codec`), write the log to disk (`raftkv.storage.wal`), and know the names and addresses of members
(`raftkv.state.membership`).
"""

"""The corruption campaign: many trials, each of which corrupts one file of one or all members of a real cluster.

`python -m chaos.campaign --help` describes the command, and docs/internals/reliability.md has the results. A trial:

1. Corrupt each victim: while it runs, after a clean stop, or after `kill -9`. The corruption is 1 to 4 flipped bits, a
   zeroed sector, a misdirected write (a sector or page gets the content of another, from any file), or a lost write (it
   reverts to its content of ten transactions ago). About 60 % hit the database, 30 % the WAL, and 10 % the other files.
   Nine in ten aim at a sector that is neither zeros nor in a free page.
2. Read everything from the victims, and compare it with a model: present and absent keys, ranges, counts, old
   revisions, compares, a watch from the past, leases, users, passwords, roles and members. Writes continue on intact
   members.
3. Restart victims that were corrupted while running, and read again. A member that exits is restarted twice, as systemd
   would.
4. Check that the cluster accepts writes, and that HashKV is as before and the same on all members. raftkv's database
   must also pass the offline check; in a large store the scrubber gets 20 s for that.
5. If no member serves, act as the operator, then compare the keys. For raftkv, run the `raftkv salvage` command that a
   member printed; `--auto-repair-timeout` is 15 s for that. For etcd, run `etcdutl snapshot restore --skip-hash-check`
   on each member's database, the intact ones first, until one yields a cluster.

A small store has about 150 keys, including long keys and large values, and 60 revisions of history. It runs with all of
etcd's checks: InitialCorruptCheck, CompactHashCheck and `--corrupt-check-time=1s`. A large one has 38 MB more, four
fifths of it superseded revisions, and the default checks. A seed repeats the kind, moment and role of each trial, but
the offsets depend on the files.
"""

"""`raftkv import`: moves a running cluster to another one.

The copy rests on one rule. The journal, a key of its own in the target, holds a revision of the source, and **every key
of the target is as the source had it at that revision or later**. So the changes after that revision, done once more in
their order, always lead to the newest state: after the first copy, after a crash, and after a repair. If the source has
compacted them, a comparison of both sides leads there too.

 verdict      what it says at the end
 conductor    one import: begin, copy, follow, compare, end
  beginning   go on with an earlier import, or begin a new one
  following   changes of the source, as they happen
  copying     the first copy
  comparing   what differs between both sides
 writing      changes, in transactions that the target takes
 leases       leases of the source, and their counterparts in the target
 journal      how far the import is; whoever writes it last is the only one that may write
 checks       what must hold before anything is written
 side         a cluster that is asked until it answers, and its keys in pages
"""

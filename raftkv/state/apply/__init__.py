"""raftkv.state.apply: applies committed log entries and returns their results.

Start with `applier`. `batch` has the format of an entry, `handlers` executes each request, `txn` runs transactions,
`access` checks permissions, and `state_hash` computes the hash by which members notice that their states differ.
"""

"""The multi-version key-value store, and watches on it.

Read in this order:

    store.py          the public operations; built on state.py, the in-memory state
    writer.py         a put and a delete: the hot path (long_writer.py for entries with very many changes)
    query.py, scan.py a range, in small steps (sort.py sorts it, pages.py streams it, range_cache.py caches it)
    chunk.py          one step of a range; chunk_reader.py fills it, decompression.py decompresses it on another core
    compaction.py     removes old revisions; hashkv.py hashes all,
                      usage.py counts space usage by prefix
    records.py        one key at one revision: how the tables relate
    blocks.py         counters, so that counting need not read all keys; live_walk.py skips deleted keys with them
    prefix_quotas.py  the limits and usage of prefixes that have a quota
    userkeys.py, codec.py, compression.py   how keys, values and events are stored
    watch/            watches
"""

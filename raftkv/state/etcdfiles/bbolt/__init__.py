"""Files of bbolt, the storage engine of etcd. This package knows nothing of etcd, and nothing of raftkv's own store.

layout.py has the bytes of pages and their elements. reader.py reads a bucket from its first key to its last, and trusts
nothing in the file. writer.py writes a whole file, from its first byte to its last.
"""

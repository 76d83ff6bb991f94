"""The file format of bbolt, etcd's storage engine. This package does not depend on etcd's schema or on raftkv's store.

layout.py defines the layout of pages and their elements. reader.py reads a bucket from its first key to its last, and
trusts nothing in the file. writer.py writes a whole file, from its first byte to its last.
"""

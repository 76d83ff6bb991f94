"""Output formats: etcdctl's, byte for byte, and raftkv's own tables and JSON.

`stream` owns stdout and selects the format. Most other modules turn a response into text.
"""

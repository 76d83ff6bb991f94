"""The differential tester: runs one script of operations on raftkv and on etcd, and compares every response.

From the bottom up: `ops` (scripts), `client` (sending them to a server), `normalise` and `compare` (finding
differences), `known` (the expected ones), `watch_stream`, `watch_driver`, `streams`, `checks` and `runner` (running a
script on both servers), `pair` (the processes), `strategies` (generating scripts), and `shrink`, `campaign` and `cli`
(many scripts, and the report).
"""

"""Versions of raftkv with a deliberate bug, to prove that the checkers find it.

`python -m chaos.broken.NAME serve ...` accepts the flags of raftkv. Each module replaces one function of raftkv, and
says which guarantee this breaks.
"""

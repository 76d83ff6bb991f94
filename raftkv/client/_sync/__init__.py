# Generated from _aio/__init__.py by _make_sync.py: edit that file instead.
"""The client. `_sync` is generated from `_sync`: see `_make_sync.py`."""

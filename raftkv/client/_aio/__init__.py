"""The client. `_sync` is generated from `_aio`: see `_make_sync.py`."""

"""The member built around the Raft core: event loop, disk, network, timers and pending requests.

Below `api`, only this package uses asyncio tasks; everything that it calls runs to completion.
"""

"""Connections, waiting and background work: `aio` for asyncio, `blocking` for threads and greenlets.

Both modules have the same names, so that the code above them is written once.
"""

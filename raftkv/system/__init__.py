"""Helpers for the operating system and the Python runtime: files, processes, ports and certificates."""

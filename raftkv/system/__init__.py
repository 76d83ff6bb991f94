"""Helpers for the operating system and the Python runtime. They know nothing of raftkv."""

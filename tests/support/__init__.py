"""Helpers for tests that use raftkv from outside: by its command line, its ports and the generated messages."""

"""Verifies a snapshot or a data file completely (check.py), reading its pages without LMDB (pages.py)."""

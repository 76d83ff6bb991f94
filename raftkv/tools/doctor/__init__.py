"""Checks whether a disk or a network is suitable for a member."""

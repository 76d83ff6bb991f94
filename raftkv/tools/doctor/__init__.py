"""Checks whether a disk or a network is fit for a member."""

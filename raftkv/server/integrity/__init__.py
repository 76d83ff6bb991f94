"""Compares the data of the members, and decides which one is wrong if it differs."""

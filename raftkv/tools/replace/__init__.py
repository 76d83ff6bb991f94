"""Replaces a lost member."""

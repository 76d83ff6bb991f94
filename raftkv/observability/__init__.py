"""Logs, metrics and the assessment of a cluster's health."""

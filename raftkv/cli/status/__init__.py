"""Connects `raftkv.observability.health` to the command line.

report  the diagnosis as text
source  queries the members with the connection flags
caller  the flags that suggested commands need
"""

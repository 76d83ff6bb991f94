"""The proxy between a program and a member, whose faults `raftkv.testing` and `raftkv link` control.

Start with `listener`. This package is not public, except for `raftkv.testing.LinkCounts`.
"""

"""The corruption campaign: many trials, each of which corrupts one file of one real member of three.

`python -m chaos.campaign --help` describes the command, and docs/internals/reliability.md the method.
"""

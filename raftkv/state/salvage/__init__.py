"""Builds a new store from whatever still verifies in corrupt ones, and says what is lost.

    evidence.py  whether stores and WALs belong to one history
    records.py   what one corrupt store lacks, and which records of other stores fill the gaps
    build.py     writes the new store
    replay.py    applies the WAL to it, and tracks the keys whose values are no longer certain
    logs.py      joins the WALs of several members
    choice.py    tries each store in turn, and keeps the result that loses least
    merge.py     adds the keys and users that only the other results have

The sources are only read. docs/internals/design.md has the reasoning.
"""

"""The reference benchmark.

`rows` says what is measured, `trial` measures it on one cluster, `results` is the JSON file of a run, `figures` has the
arithmetic, and `report` and `chart` present it.
"""

"""Scenario: the calls that the API servers of a Kubernetes cluster make on their store.

`scale` says how much of what there is, `messages` has the requests, `sequences` what belongs together, `traffic` makes
the calls, `driver` measures them, and `command` compares the subjects.
"""

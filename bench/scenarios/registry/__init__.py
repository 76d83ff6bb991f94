"""Scenario: the calls that the API servers of a Kubernetes cluster make on their store.

`scale` defines sizes and rates, `messages` the requests, and `sequences` their order. `traffic` makes the calls,
`driver` measures and judges them, and `command` compares the subjects.
"""

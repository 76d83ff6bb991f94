"""The cluster under test: its processes, and the links between them."""

"""Script generation: Hypothesis strategies, one module per family of operations, combined in `script`."""

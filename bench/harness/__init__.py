"""Code that all benchmarks share: subjects, clusters, readings from /proc, progress and tables."""

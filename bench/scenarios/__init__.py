"""Optional benchmarks on one member, which print their results and publish nothing."""

"""Optional benchmarks on one member, which print their results, and with --publish write them into the manual."""

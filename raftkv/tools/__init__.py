"""What operators do to a cluster from outside. The command line only parses flags and prints what these return."""

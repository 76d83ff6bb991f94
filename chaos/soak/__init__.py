"""What `--soak` adds to a run: all features at once, clients that come and go, and a search for leaks."""

"""From settings and a data directory to the parts of a member."""

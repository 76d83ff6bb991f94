"""Member startup: from the configuration and the data directory to an opened WAL and store."""

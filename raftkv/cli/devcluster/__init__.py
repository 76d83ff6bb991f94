"""The output of `raftkv cluster status`."""

"""What subcommands are built on: flags, the connection to a cluster, and how failures are reported."""

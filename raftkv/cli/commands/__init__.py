"""The subcommands that call a server. The package `tables` declares their flags and help texts."""

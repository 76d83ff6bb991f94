"""The subcommands that call a server. `tables` lists them."""

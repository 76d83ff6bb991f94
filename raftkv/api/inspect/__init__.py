"""raftkvpb.Inspect: diagnostics for the CLI and the console. Start reading at `service`."""

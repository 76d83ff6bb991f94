"""The plain HTTP endpoints: health, version, metrics, and member status. Start reading at `router`."""

"""The console: a web UI. It uses the JSON gateway, so users, roles and TLS apply as for any other client."""

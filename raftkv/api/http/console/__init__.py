"""The console: a page for browsers. It uses the JSON gateway, so users, roles and TLS hold as for other clients."""

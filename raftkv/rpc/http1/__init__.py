"""HTTP/1.1 without sockets: requests, responses and WebSockets, for the HTTP endpoints and the JSON gateway."""

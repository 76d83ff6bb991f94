"""gRPC calls on HTTP/2 streams, for servers and clients: request heads, messages, status."""

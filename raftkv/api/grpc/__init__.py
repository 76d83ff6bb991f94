"""The gRPC services, one module each: validate the request, propose or read, and respond."""

"""The JSON gateway: the gRPC services for clients that speak HTTP and JSON. Start reading at `gateway`."""

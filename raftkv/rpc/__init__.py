"""gRPC over HTTP/2, and plain HTTP/1.1, implemented for this project. Knows nothing of what the messages mean.

Other packages use the top-level modules: `listener` is the server, `channel` the client, and `service` defines methods
and calls. The subpackages:

    grpc     gRPC calls and plain HTTP requests on HTTP/2 streams
    http2    HTTP/2 connections without sockets
    http1    HTTP/1.1 connections without sockets
    tls      certificates, handshakes, and which clients may connect
    grpcio   the same routes on a stock grpcio server
"""

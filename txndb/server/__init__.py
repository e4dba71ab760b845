"""The real environment of a node: event loop, disks, sockets, gRPC and command line."""

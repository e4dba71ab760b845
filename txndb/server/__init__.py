"""The server process: it gives a node a real event loop, disks, sockets and gRPC, and has the `start` command."""

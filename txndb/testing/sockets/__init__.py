"""Connects an application's own drivers to a simulated cluster, through loopback sockets."""

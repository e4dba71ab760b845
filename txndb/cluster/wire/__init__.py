"""The messages between members and their encoding, without sockets."""

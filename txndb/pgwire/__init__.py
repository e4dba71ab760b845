"""Encodes and decodes the messages of the PostgreSQL wire protocol (version 3.0) for clients and servers, without I/O.

`framing` splits a byte stream into messages. `frontend` defines the messages that clients send, and `backend` those
that servers send. A server parses its input with `frontend.FrontendParser` and builds its output with the functions of
`backend`. A client does the reverse.
"""

"""Certificates and TLS for both the node and the driver. OpenSSL provides the cryptography."""

"""Certificates and TLS, for the node and the driver alike. The cryptography is that of OpenSSL."""

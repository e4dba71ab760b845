"""Tests of TLS and authentication."""

"""Access control of a node: certificates, pg_hba.conf rules and authentication methods."""

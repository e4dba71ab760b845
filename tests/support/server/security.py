"""The `pg_hba.conf`-style access rules and the HTTP token for tests of a node that requires authentication."""

TOKEN = "a-token-of-some-length"
RULES = """
host      all  +banned  all  reject
hostssl   all  carol    all  cert
hostssl   all  twice    all  scram-sha-256 clientcert=verify-full
hostnossl all  plain    all  scram-sha-256
hostssl   all  plain    all  reject
host      all  trusted  all  trust
hostssl   all  all      all  cert-or-scram
"""

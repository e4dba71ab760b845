"""`python -m txndb.server start …` runs a node without the rest of the CLI, for programs that spawn nodes."""

from txndb.server.cli import main

main()

"""The application workload: clients and migrations that never retry, and must get no error."""

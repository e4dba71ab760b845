"""Where replicas and leases are: repair, balance, merges, and members that leave."""

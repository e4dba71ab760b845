"""A standby: the job that follows another cluster's backups, and the promotion that ends it (rules J19 to J21)."""

"""A second simulated cluster, which follows the backups of the first and is promoted (rules J17 to J23)."""

"""The work of jobs, which can outlive its statement and its node: backups, restores, index builds and subscriptions."""

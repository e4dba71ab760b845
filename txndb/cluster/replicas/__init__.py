"""The replicas of one node: their persistence, snapshots, splits and removal."""

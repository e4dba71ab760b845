"""Helpers that wait for backup jobs in a simulated cluster, and inspect the files that the jobs write."""

KEY = f"encryption_key = '{'ab' * 32}'"


def until(world, is_reached):
    limit_us = world.loop.now_us + 30_000_000
    while not is_reached():
        assert world.loop.now_us < limit_us
        world.loop.run_until_us(world.loop.now_us + 200)


def outcome(world, job_id, node=1):
    """Wait for a backup job to finish, and return its status and how many times it was started."""
    (row,) = world.at(node, f"SHOW JOB WHEN COMPLETE {job_id}")
    return row[4], row[13]


def files(world, address="b"):
    return world.hosts[0].shared.buckets[address].files

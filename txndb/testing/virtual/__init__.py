"""Runs an application's threads and asyncio tasks beside a simulated cluster, one at a time and in virtual time."""

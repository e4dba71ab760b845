"""Runs `python -m txndb.sim.canaries`."""

from __future__ import annotations

from txndb.sim.canaries import main

if __name__ == "__main__":
    main()

"""A simulated machine: its clocks, disk, engine, network and event loop, and their failure modes."""

"""The simulated environment: virtual time, faulty clocks, networks and disks, and the faults injected into them."""

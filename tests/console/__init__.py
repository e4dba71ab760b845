"""Tests of the web console's pages and of the simulator's HTML timeline, without a browser."""

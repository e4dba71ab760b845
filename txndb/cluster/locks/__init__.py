"""Carries the messages about locks between leaseholders and gateways."""

"""Clients that check their replies while faults are injected."""

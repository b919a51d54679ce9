"""Starts servers and talks to them. Imports no other part of the package."""

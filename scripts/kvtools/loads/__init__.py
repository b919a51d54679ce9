"""Workloads that checks and benchmarks share."""

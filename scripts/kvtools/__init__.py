"""The checks, benchmarks and release tools of Kvorum. See docs/testing.md."""

"""The checks, benchmarks and release tools of Kvorum. See docs/internals/testing.md."""

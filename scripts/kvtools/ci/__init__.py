"""The programs behind scripts/ci."""

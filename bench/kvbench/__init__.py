"""The programs behind scripts/bench."""

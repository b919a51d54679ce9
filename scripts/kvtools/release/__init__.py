"""The programs behind scripts/release."""

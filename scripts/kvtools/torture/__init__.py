"""The programs behind scripts/ci/torture and scripts/ci/upgrade."""

"""See scripts/ci/software."""

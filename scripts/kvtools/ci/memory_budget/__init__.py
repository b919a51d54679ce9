"""See scripts/ci/memory-budget."""

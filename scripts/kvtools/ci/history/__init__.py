"""See scripts/ci/history."""

"""See scripts/ci/manual."""

"""See scripts/ci/applications."""

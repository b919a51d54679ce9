"""See scripts/ci/backups."""

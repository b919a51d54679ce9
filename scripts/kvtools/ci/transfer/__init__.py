"""See scripts/ci/transfer."""

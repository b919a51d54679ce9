"""See scripts/ci/clients."""

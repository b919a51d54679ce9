"""See scripts/ci/failover."""

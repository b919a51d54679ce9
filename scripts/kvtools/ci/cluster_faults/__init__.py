"""See scripts/ci/cluster-faults."""

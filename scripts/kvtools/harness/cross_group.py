"""Reads the metrics of transactions across replica groups."""

import re

TRANSACTIONS = "kvorum_cross_group_transactions_total"
# All of these are zero on a node that takes part in no transaction.
GAUGES = ["kvorum_cross_group_locks", "kvorum_cross_group_prepare_records", "kvorum_cross_group_decision_records"]
# Locks and records should be gone after 20 s. The rest allows for a busy machine.
RELEASE_SECONDS = 40


def total(metrics: str, name: str) -> float:
    """Returns the sum of a metric over its labels. Raises if it is missing, which must not pass for zero."""
    values = re.findall(rf"^{name}(?:{{.*}})? (\S+)$", metrics, re.MULTILINE)
    if not values:
        raise ValueError(f"the metric {name} is missing")
    return sum(map(float, values))


def leftovers(metrics: str) -> dict[str, float]:
    """Returns the gauges of locks and records that are not zero."""
    return {name: value for name in GAUGES if (value := total(metrics, name))}

"""Waits until every node sees database 0 split into GROUPS replica groups, with evenly spread leaders.

Usage: python wait_for_groups.py GROUPS HTTP_PORT…
"""

import collections
import json
import sys
import urllib.request

from kvtools.harness.cluster_net import until

GROUPS, *PORTS = map(int, sys.argv[1:])
WITHIN_SECONDS = 120


def is_spread(port: int) -> bool:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/v1/cluster", timeout=10) as answer:
        groups = json.load(answer)["groups"]
    leads = collections.Counter(group["leader"] for group in groups if group["namespace"] == "0" and group["led"])
    return leads.total() == GROUPS and len(leads) == len(PORTS) and max(leads.values()) - min(leads.values()) <= 1


assert PORTS, "no node was named"
until(f"{GROUPS} groups have evenly spread leaders", WITHIN_SECONDS, lambda: all(map(is_spread, PORTS)), every=0.2)

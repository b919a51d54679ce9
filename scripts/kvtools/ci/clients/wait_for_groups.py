"""Waits until every node sees database 0 split into GROUPS replica groups, with evenly spread leaders.

Arguments: GROUPS HTTP_PORT…
"""

import json
import sys

from kvtools.harness.groups import is_spread
from kvtools.harness.wait import until
from kvtools.harness.web import Request

GROUPS, *PORTS = map(int, sys.argv[1:])
WITHIN_SECONDS = 120


def sees_spread(port: int) -> bool:
    groups = json.loads(Request(f"127.0.0.1:{port}", "GET", "/v1/cluster").send().body)["groups"]
    return is_spread([group["leader"] for group in groups if group["namespace"] == "0" and group["led"]], GROUPS, len(PORTS))


assert PORTS, "no node was named"
until(f"{GROUPS} groups have evenly spread leaders", WITHIN_SECONDS, lambda: all(map(sees_spread, PORTS)), every=0.2)

"""Checks the metrics, alert rules and dashboard with Prometheus' own tools.

Arguments: DIRECTORY, where DIRECTORY contains prometheus and promtool
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

from kvtools.harness.checks import Checks
from kvtools.harness.cluster import Cluster
from kvtools.harness.network import free_ports
from kvtools.harness.node import Node
from kvtools.harness.paths import ROOT
from kvtools.harness.processes import kill, run
from kvtools.harness.wait import until
from kvtools.harness.web import Request
from kvtools.loads.kvorum_bench import Bench

OPS = ROOT / "ops"
# The values that Grafana would substitute for its variables.
VARIABLES = {"$job": ".+", "$instance": ".+", "$namespace": ".+", "$__rate_interval": "30s"}
CONFIG = """
global: {{scrape_interval: 1s, evaluation_interval: 1s}}
rule_files: ["{rules}"]
scrape_configs:
  - job_name: kvorum
    static_configs: [{{targets: [{targets}]}}]
"""


class Prometheus:
    """A server that scrapes the nodes."""

    def __init__(self, tools: Path, cluster: Cluster) -> None:
        self.address = f"127.0.0.1:{free_ports(1)[0]}"
        config = cluster.directory / "prometheus.yml"
        config.write_text(CONFIG.format(rules=OPS / "alerts.yml", targets=", ".join(f'"{node.http}"' for node in cluster.nodes)))
        flags = [f"--config.file={config}", f"--storage.tsdb.path={cluster.directory}/prometheus", f"--web.listen-address={self.address}"]
        with (cluster.directory / "prometheus.log").open("w") as log:
            cluster.cleanup.callback(kill, subprocess.Popen([tools / "prometheus", *flags], stdout=log, stderr=log))

    def ask(self, query: str) -> list[Any]:
        status, body = Request(self.address, "GET", f"/api/v1/query?query={quote(query)}").attempt(timeout=10)
        # Prometheus may still be starting, and opens its port before it can serve queries.
        if status in (0, 503):
            return []
        assert status == 200, f"{query}: {body}"
        return list(json.loads(body)["data"]["result"])

    def expect_data(self, query: str) -> None:
        assert self.ask(query), f"no data: {query}"

    def expect_no_critical_alert(self) -> None:
        alerts = self.ask('ALERTS{alertstate="firing",severity="critical"}')
        assert not alerts, alerts


def load(nodes: list[Node]) -> None:
    """Causes the events that the main load lacks: misses, errors and HTTP requests."""
    with nodes[0].connect(timeout=60) as connection:
        for command in ["SET text x", *["INCR text", "GET none"] * 50]:
            connection.pipeline(command.split())
    for node in nodes:
        node.get("/v1/ns")


def queries() -> Iterator[tuple[str, str]]:
    """Yields the panel title and the expression of each query in the dashboard."""
    for panel in json.loads((OPS / "grafana.json").read_text())["panels"]:
        for target in panel.get("targets", []):
            query = target["expr"]
            for name, value in VARIABLES.items():
                query = query.replace(name, value)
            yield panel["title"], query


def main() -> None:
    tools, checks = Path(sys.argv[1]), Checks()
    promtool = partial(run, tools / "promtool")
    checks.run("the alert rules", lambda: promtool("check", "rules", OPS / "alerts.yml"))
    # These take most of a minute of CPU time, and share the cores with other stages.
    checks.run("the tests of the alert rules", lambda: promtool("test", "rules", OPS / "alerts_test.yml", timeout=400))
    with Cluster() as cluster:
        nodes = cluster.start(3)
        prometheus = Prometheus(tools, cluster)
        Bench(cluster, nodes, "--get", 50, "--clients", 6, "--seconds", 600)
        until("the first rates appear", 60, lambda: len(prometheus.ask("rate(kvorum_commands_total[30s]) > 0")) == 3, every=0.5)
        load(nodes)
        last = 'rate(kvorum_http_request_duration_seconds_count{route="/v1/ns"}[30s])'
        until("the rates of the last requests appear", 60, lambda: len(prometheus.ask(last)) == 3, every=0.5)
        for title, query in queries():
            checks.run(f"the panel {title}", lambda: prometheus.expect_data(query))
        for node in nodes:
            text = node.get("/metrics", Accept="text/plain")
            checks.run(f"the metrics of {node.name}", lambda: promtool("check", "metrics", input=text))
        checks.run("no critical alert", prometheus.expect_no_critical_alert)
    checks.finish()


if __name__ == "__main__":
    main()

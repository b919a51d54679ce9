"""Checks the metrics, alert rules and dashboard with Prometheus' own tools.

Usage: metrics.py DIRECTORY, where DIRECTORY contains prometheus and promtool
"""

import json
import os
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from functools import partial

from kvtools.harness.cluster_net import until
from kvtools.harness.local_nodes import ROOT, Machine, Node, free_ports

OPS = os.path.join(ROOT, "ops")
# The values that Grafana would substitute for its variables.
VARIABLES = {"$job": ".+", "$instance": ".+", "$namespace": ".+", "$__rate_interval": "30s"}
CONFIG = """
global: {{scrape_interval: 1s, evaluation_interval: 1s}}
rule_files: ["{rules}"]
scrape_configs:
  - job_name: kvorum
    static_configs: [{{targets: [{targets}]}}]
"""


def run(*words: str, stdin: str = "") -> None:
    done = subprocess.run(words, input=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60)
    assert done.returncode == 0, done.stdout[-3000:]


def get(url: str, **headers: str) -> str:
    with urllib.request.urlopen(urllib.request.Request(url, headers=headers), timeout=10) as answer:
        return answer.read().decode()


class Prometheus:
    """A server that scrapes the nodes."""

    def __init__(self, tools: str, machine: Machine, nodes: list[Node]) -> None:
        self.address = f"127.0.0.1:{free_ports(1)[0]}"
        config = os.path.join(machine.dir, "prometheus.yml")
        with open(config, "w") as file:
            file.write(CONFIG.format(rules=os.path.join(OPS, "alerts.yml"), targets=", ".join(f'"{node.http}"' for node in nodes)))
        self.log = open(os.path.join(machine.dir, "prometheus.log"), "w")
        data = os.path.join(machine.dir, "prometheus")
        words = [os.path.join(tools, "prometheus"), f"--config.file={config}", f"--storage.tsdb.path={data}", f"--web.listen-address={self.address}"]
        self.process = subprocess.Popen(words, stdout=self.log, stderr=self.log)

    def ask(self, query: str) -> list[dict]:
        try:
            answer = json.loads(get(f"http://{self.address}/api/v1/query?{urllib.parse.urlencode({'query': query})}"))
        except urllib.error.HTTPError as error:
            if error.code == 503:
                # Prometheus opens its port before it can serve queries.
                return []
            raise AssertionError(f"{query}: {error.read().decode()}") from error
        except OSError:
            # Prometheus is still starting.
            return []
        return answer["data"]["result"]


def load(nodes: list[Node]) -> None:
    """Causes the events that the main load lacks: misses, errors and HTTP requests."""
    port = nodes[0].resp.rpartition(":")[2]
    run("redis-cli", "-p", port, "SET", "text", "x")
    run("redis-cli", "-p", port, "-r", "50", "INCR", "text")
    run("redis-cli", "-p", port, "-r", "50", "GET", "none")
    for node in nodes:
        get(f"http://{node.http}/v1/ns")


def queries() -> Iterator[tuple[str, str]]:
    """Yields the panel title and the expression of each query in the dashboard."""
    with open(os.path.join(OPS, "grafana.json")) as file:
        panels = json.load(file)["panels"]
    for panel in panels:
        for target in panel.get("targets", []):
            query = target["expr"]
            for name, value in VARIABLES.items():
                query = query.replace(name, value)
            yield panel["title"], query


def main() -> None:
    tools = sys.argv[1]
    promtool = os.path.join(tools, "promtool")
    passed = failed = 0

    def check(name: str, what: Callable[[], None]) -> None:
        nonlocal passed, failed
        try:
            what()
            passed += 1
        except (AssertionError, subprocess.TimeoutExpired) as error:
            failed += 1
            print(f"FAILED: {name}: {error}", flush=True)

    def returns_data(prometheus: Prometheus, query: str) -> None:
        assert prometheus.ask(query), f"no data: {query}"

    check("the alert rules", lambda: run(promtool, "check", "rules", os.path.join(OPS, "alerts.yml")))
    check("the tests of the alert rules", lambda: run(promtool, "test", "rules", os.path.join(OPS, "alerts_test.yml")))
    with Machine() as machine:
        nodes = machine.three()
        prometheus = Prometheus(tools, machine, nodes)
        try:
            machine.load(nodes, "--get", 50, "--clients", 6, "--seconds", 600)
            panel_queries = list(queries())
            until("the first rates appear", 60, lambda: len(prometheus.ask("rate(kvorum_commands_total[30s]) > 0")) == 3, every=0.5)
            load(nodes)
            last = 'rate(kvorum_http_request_duration_seconds_count{route="/v1/ns"}[30s])'
            until("the rates of the last requests appear", 60, lambda: len(prometheus.ask(last)) == 3, every=0.5)
            for title, query in panel_queries:
                check(f"the panel {title}", partial(returns_data, prometheus, query))
            for node in nodes:
                text = get(f"http://{node.http}/metrics?former=no", Accept="text/plain")
                check(f"the metrics of {node.name}", partial(run, promtool, "check", "metrics", stdin=text))
            fires = [alert["metric"]["alertname"] for alert in prometheus.ask('ALERTS{alertstate="firing",severity="critical"}')]
            check("no critical alert", lambda: run("false") if fires else None)
        finally:
            prometheus.process.kill()
            prometheus.process.wait()
    print(f"checks: {passed} passed, {failed} failed")
    sys.exit(failed > 0)


if __name__ == "__main__":
    main()

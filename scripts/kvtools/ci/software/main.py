"""Runs the checks of scripts/ci/software on one node and on three.

Arguments: ARQ_PYTHON DIRECTORY [ARGUMENT…], where DIRECTORY holds the npm packages and the programs that
use them, and the arguments are those of scripts/ci/software
"""

import argparse
import csv
import itertools
import os
import re
import subprocess
import sys
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial

from kvtools.ci.software.queue_faults import grow, python_program, survive
from kvtools.harness import processes
from kvtools.harness.checks import Checks
from kvtools.harness.cluster import Cluster, wait_healthy
from kvtools.harness.groups import check_crossed_and_released, regrouping, set_groups
from kvtools.harness.node import Node
from kvtools.harness.options import one_of

PROGRAMS = os.path.dirname(os.path.abspath(__file__))
DEFAULT_SETUPS = ["standalone", "four-groups", "growing"]
SETUPS = [*DEFAULT_SETUPS, "one-group", "regrouping"]
# The databases that the programs use.
DATABASES = list(range(14))
# The timeout for each program.
WITHIN_SECONDS = 60
# The number of requests in each test of redis-benchmark.
REQUESTS = 1000
TESTS = ["PING_INLINE", "PING_MBULK", "SET", "GET", "INCR", "LPUSH", "RPUSH", "LPOP", "RPOP", "SADD", "HSET", "SPOP", "ZADD", "ZPOPMIN", "LRANGE_100", "LRANGE_600", "MSET"]
# The number of small keys that are stored with the biggest ones.
SMALL = 20
# For each type, the command that creates the biggest key, and the size that redis-cli must report.
BIGGEST = {"string": ("SET {} " + "x" * 99, "99 bytes"), "list": ("RPUSH {} a b c d", "4 items"), "set": ("SADD {} a b c", "3 members"), "hash": ("HSET {} a 1 b 2", "2 fields"), "zset": ("ZADD {} 1 a", "1 members")}


# Warnings count as output, so that a check which parses the output notices them.
run = partial(processes.run, stderr=subprocess.STDOUT, timeout=WITHIN_SECONDS)


def cli(port: str, *words: str) -> str:
    return run("redis-cli", "-p", port, "-n", "5", *words)


def benchmark(ports: list[str]) -> None:
    """Every default test of redis-benchmark reports a rate, and the list has the expected length afterwards.
    """
    output = run("redis-benchmark", "-p", ports[0], "-n", str(REQUESTS), "--csv")
    rates = {row["test"].split()[0]: float(row["rps"]) for row in csv.DictReader(output.splitlines())}
    assert all(rates.get(test, 0) > 0 for test in TESTS), output
    lists = run("redis-cli", "-p", ports[-1], "LLEN", "mylist")
    assert int(lists) == REQUESTS, f"{lists} elements were pushed and not popped"


def big_keys(ports: list[str]) -> None:
    """`--bigkeys` and `--memkeys` scan all keys and report the largest."""
    for number in range(SMALL):
        cli(ports[number % len(ports)], "SET", f"small:{number}", "v")
    for kind, (command, _) in BIGGEST.items():
        cli(ports[0], *command.format(f"big:{kind}").split())
    sizes, memory = cli(ports[-1], "--bigkeys"), cli(ports[-1], "--memkeys")
    for kind, (_, size) in BIGGEST.items():
        assert re.search(rf"Biggest +{kind} found '\"big:{kind}\"' has {size}", sizes), sizes
        assert re.search(rf"Biggest +{kind} found '\"big:{kind}\"' has [1-9]\d* bytes", memory), memory
    assert f"Sampled {SMALL + len(BIGGEST)} keys" in sizes, sizes


def hot_keys(ports: list[str]) -> None:
    """On every node, `--hotkeys` reports the most used keys first."""
    # For each key, the number of accesses and the accepted counters on Redis' scale. The range allows for the
    # count being halved after half a minute. The numbers are small because a second with 512 commands would
    # be sampled, and the previous check's commands may fall into the same second.
    uses = {"hot:first": (250, range(10, 13)), "hot:second": (60, range(7, 9))}
    for key, (times, _) in uses.items():
        cli(ports[0], "SET", key, "v")
        cli(ports[0], "-r", str(times), "GET", key)
    for port in ports:
        output = cli(port, "--hotkeys")
        found = re.findall(r"hot key found with counter: (\d+)\tkeyname: \"([^\"]*)\"", output)
        assert [key for _, key in found[:2]] == list(uses), output
        assert all(int(counter) in scale for (counter, _), (_, scale) in zip(found, uses.values(), strict=False)), output


def same_text(ports: list[str]) -> None:
    """`kvorum cli` prints the same as redis-cli, in both formatted and raw mode."""
    with open(os.path.join(PROGRAMS, "lines.txt")) as file:
        lines = file.read()
    for flags in ([], ["--no-raw"]):
        output = []
        for program in (["redis-cli"], [os.environ["KVORUM"], "cli"]):
            run("redis-cli", "-p", ports[0], "-n", "9", "FLUSHDB")
            words = [*program, "-p", ports[-1], "-n", "9", *flags]
            output.append(subprocess.run(words, input=lines.encode(), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=WITHIN_SECONDS).stdout.splitlines())
        differ = [(theirs, ours) for theirs, ours in itertools.zip_longest(*output) if theirs != ours]
        assert output[0] and not differ, f"{len(differ)} lines differ, first {differ[:3]}"


def watching(ports: list[str]) -> None:
    """`--stat` shows keys, clients and requests, and `--latency` takes samples."""
    with subprocess.Popen(["stdbuf", "-oL", "redis-cli", "-p", ports[-1], "--stat", "-i", "0.1"], stdout=subprocess.PIPE, text=True) as stat:
        assert stat.stdout
        rows = [line.split() for line in itertools.islice(stat.stdout, 5)]
        stat.kill()
    # keys, memory, clients, blocked, requests …
    assert all(int(row[0]) > 0 and int(row[2]) > 0 and int(row[4]) > 0 for row in rows[2:]), rows
    least, most, mean, samples = run("redis-cli", "-p", ports[-1], "--latency", "-i", "0.3").split()
    assert int(least) <= float(mean) <= int(most) and int(samples) > 1


def program(*words: str) -> Callable[[list[str]], None]:
    return lambda ports: print(run(*words, *ports), end="")


def checks(arq_python: str, modules: str) -> dict[str, Callable[[list[str]], None]]:
    def in_python(name: str) -> Callable[[list[str]], None]:
        return program(*python_program(name))

    def in_node(name: str) -> Callable[[list[str]], None]:
        return program("node", os.path.join(modules, name))

    return {
        "redis-cli --bigkeys, --memkeys": big_keys,
        # This runs before any load, because accesses are only sampled in the seconds after a load.
        "redis-cli --hotkeys": hot_keys,
        "redis-py Lock": in_python("locks"),
        "redlock": in_node("redlock.mjs"),
        "rate-limiter-flexible": in_node("limiter.mjs"),
        "Flask-Limiter": in_python("flask_limits"),
        "django-redis": in_python("django_sites"),
        "Django's RedisCache": in_python("django_cache"),
        "channels-redis": in_python("channel_layers"),
        "Spring Session's commands": in_python("spring_sessions"),
        "socket.io with its Redis adapters": in_node("socket_servers.mjs"),
        "Celery": in_python("celery_jobs"),
        "RQ": in_python("rq_jobs"),
        "Dramatiq": in_python("dramatiq_jobs"),
        "arq": program(*python_program("arq_jobs", arq_python)),
        "Bull": in_node("bull_jobs.mjs"),
        "BullMQ": in_node("bullmq_jobs.mjs"),
        "BullMQ with a backlog": in_node("bullmq_backlog.mjs"),
        "BullMQ in a full namespace": in_node("bullmq_full.mjs"),
        "Sidekiq": program("ruby", os.path.join(PROGRAMS, "sidekiq_jobs.rb")),
        "asynq's scripts": in_python("asynq_scripts"),
        "redis-benchmark, all tests": benchmark,
        "redis-cli --stat, --latency": watching,
        "kvorum cli compared with redis-cli": same_text,
    }


class Suite:
    def __init__(self, arq_python: str, modules: str, only: str) -> None:
        self._tools, self._only = (arq_python, modules), only
        self.checks = Checks()

    def run(self, setup: str, cluster: Cluster) -> None:
        if setup == "standalone":
            nodes = cluster.start(1)
            # Even a single-node cluster knows its users only after it has bootstrapped.
            wait_healthy(nodes)
            self._check_all(setup, nodes, checks(*self._tools))
        elif setup == "growing":
            self._check_all(setup, [], {"job queues while nodes join and the leader is killed": lambda _: grow(cluster, *self._tools)})
        else:
            self._run_cluster(setup, cluster.start(3))

    def _run_cluster(self, setup: str, nodes: list[Node]) -> None:
        is_split = setup != "one-group"
        if is_split:
            set_groups(nodes, DATABASES, 4)
        chosen = checks(*self._tools) | {"job queues while leaders are killed": lambda _: survive(nodes, *self._tools)}
        if setup == "regrouping":
            # Accesses are counted at a key's leader, and the counts do not follow the key to another one.
            del chosen["redis-cli --hotkeys"]
        with regrouping(nodes[0], DATABASES) if setup == "regrouping" else nullcontext():
            self._check_all(setup, nodes, chosen)
        if is_split:
            self._check_all(setup, nodes, {"transactions crossed groups and left nothing behind": lambda _: check_crossed_and_released(nodes)})

    def _check_all(self, setup: str, nodes: list[Node], chosen: dict[str, Callable[[list[str]], None]]) -> None:
        for name, check in chosen.items():
            if self._only in name:
                self.checks.run(f"{setup}: {name}", lambda: check([str(node.port) for node in nodes]))


def main() -> None:
    arq_python, modules, *arguments = sys.argv[1:]
    parser = argparse.ArgumentParser(prog="scripts/ci/software")
    parser.add_argument("setups", nargs="*", type=one_of(SETUPS), default=DEFAULT_SETUPS, metavar="SETUP", help=", ".join(SETUPS))
    parser.add_argument("--only", default="", metavar="TEXT", help="run only the checks whose names contain this text")
    options = parser.parse_args(arguments)
    suite = Suite(arq_python, modules, options.only)
    for setup in options.setups:
        with Cluster() as cluster:
            suite.run(setup, cluster)
    suite.checks.finish()


if __name__ == "__main__":
    main()

"""Measures what the number of namespaces costs on three nodes, for the same amount of data.

    scripts/bench/tenants [NAMESPACES…] [--megabytes 300] [--memory-mib 1024] [--also BINARY]

The namespaces are created and used one after the other, and the data is then written to all of them in turn. After a request
for `/metrics`, the cluster is backed up, and a node is replaced by an empty one. CPU times are summed over all processes.
"""

import os
import shutil
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from kvbench.comparison import fill
from kvbench.tables import heading, row
from kvtools.harness.cluster import Cluster, shard_problem
from kvtools.harness.node import Node
from kvtools.harness.options import Options, argument_parser
from kvtools.harness.processes import run
from kvtools.harness.resp import Command
from kvtools.harness.usage import cpu_us, memory_mb, peak_mib, settle
from kvtools.harness.wait import until

VALUE_BYTES = 1000
KEYS_PER_TURN = 50
IDLE_SECONDS = 5
COLUMNS = [
    "server", "namespaces", "first use, CPU ms", "KiB for each", "errors logged", "writing, CPU s", "files", "idle cores", "backup, CPU s",
    "replacement, CPU s", "replacement, s", "peak MiB",
]


def cpu_seconds(nodes: Sequence[Node]) -> float:
    """Returns the CPU time of the nodes that are running, and of the programs that have ended."""
    times = os.times()
    return cpu_us(*filter(Node.is_running, nodes)) / 1e6 + times.children_user + times.children_system


@contextmanager
def cpu_cell(cells: list[str], nodes: Sequence[Node], factor: float = 1) -> Iterator[None]:
    before = cpu_seconds(nodes)
    yield
    cells.append(f"{(cpu_seconds(nodes) - before) * factor:.2f}")


def create(node: Node, names: list[str]) -> None:
    with node.connect(timeout=120) as connection:
        for name in names:
            connection.call("NAMESPACE", "CREATE", name)
            connection.call("SELECT", name)
            connection.call("SET", "first", "use")


def writes(names: list[str], megabytes: int) -> Iterator[Command]:
    for turn in range(megabytes * 1_000_000 // (VALUE_BYTES * KEYS_PER_TURN)):
        yield ["SELECT", names[turn % len(names)]]
        for number in range(KEYS_PER_TURN):
            yield ["SET", f"key:{turn}:{number}", os.urandom(VALUE_BYTES)]


def replace(node: Node, observer: Node) -> None:
    """Starts a node whose disk is lost, and waits until it has all its replicas again."""
    node.start(seconds=600)

    def is_complete() -> bool:
        # The status is costly, and lists the lost node's replicas under the same name at first.
        is_ready = node.request("GET", "/readyz", timeout=120)[0] == 200
        return is_ready and not shard_problem(observer.view(timeout=120), members=3)

    until("the node is replaced", 1800, is_complete, every=0.5)


def measure(program: str | None, count: int, options: Options) -> None:
    names = [f"tenant{number}" for number in range(count)]
    cells = [program or "Kvorum", str(count)]
    with Cluster(program) as cluster:
        nodes = cluster.start(3, "--memory", f"{options.memory_mib}MiB")
        first, _, last = nodes

        empty_mb = memory_mb(first)
        with cpu_cell(cells, nodes, 1000 / count):
            create(first, names)
        cells.append(f"{(memory_mb(first) - empty_mb) * 1e6 / 1024 / count:.0f}")
        cells.append(str(sum(node.output().count("ERROR") for node in nodes)))

        with cpu_cell(cells, nodes):
            fill(first, writes(names, options.megabytes))
            settle(nodes, idle_cores=0.3)
        cells.append(str(sum(path.is_file() for path in first.data.rglob("*"))))

        with cpu_cell(cells, nodes, 1 / IDLE_SECONDS):
            time.sleep(IDLE_SECONDS)
        first.get("/metrics")

        with cpu_cell(cells, nodes):
            run(cluster.program, "backup", cluster.directory / "backup", "--http", first.http, timeout=1800)
        settle(nodes, idle_cores=0.3)

        last.kill()
        shutil.rmtree(last.data)
        begun = time.monotonic()
        with cpu_cell(cells, nodes):
            replace(last, first)
        row(*cells, f"{time.monotonic() - begun:.0f}", f"{peak_mib(nodes):.0f}")


def main() -> None:
    parser = argument_parser(__doc__, megabytes=300, memory_mib=1024)
    parser.add_argument("counts", nargs="*", type=int, default=[20, 1000], metavar="NAMESPACES")
    parser.add_argument("--also", action="append", default=[], metavar="BINARY", help="another build of Kvorum to compare")
    options = parser.parse_args()

    heading(*COLUMNS)
    for program in [None, *options.also]:
        for count in options.counts:
            measure(program, count, options)


if __name__ == "__main__":
    main()

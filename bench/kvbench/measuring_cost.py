"""Measures the share of a node's CPU time that goes to counters and timers.

    [KVORUM=PROGRAM] scripts/bench/measuring-cost [SECONDS]

Samples a node that redis-benchmark keeps busy, and attributes the samples to source files. The binary needs
line tables, which `--profile dist` includes. Requires perf, llvm-symbolizer, readelf and redis-benchmark.
"""

import os
import re
import subprocess
import sys
import tempfile
from collections import Counter

from kvtools.harness.cluster import Cluster
from kvtools.harness.paths import kvorum_program
from kvtools.harness.processes import kill, run

# The source files whose only purpose is to collect metrics.
MEASURES = re.compile(
    r"server/src/(observe/|base/)?(command_stats|latency|slow_log|counters|resp/measuring)\.rs"
    r"|node/src/(base/|counters/)?(durations|timings|expired|hot_keys/\w+)\.rs"
)


def offsets(pid: int, binary: str) -> list[tuple[int, int, int]]:
    """Returns the binary's code mappings: start, end, and the offset to subtract to get an address in the
    file.
    """
    code = next(line.split() for line in run("readelf", "-lW", binary).splitlines() if line.strip().startswith("LOAD") and " E " in line)
    shift = int(code[2], 16) - int(code[1], 16)
    found = []
    with open(f"/proc/{pid}/maps") as maps:
        for line in maps:
            words = line.split()
            if len(words) > 5 and words[5] == binary and "x" in words[1]:
                start, end = (int(part, 16) for part in words[0].split("-"))
                found.append((start, end, start - int(words[2], 16) - shift))
    return found


def sampled(pid: int, binary: str, seconds: str) -> tuple[int, Counter[str]]:
    """Returns the total number of samples, and the number in each file that collects metrics."""
    with tempfile.NamedTemporaryFile() as data:
        run("perf", "record", "-q", "-e", "cpu-clock", "-F", "5000", "-o", data.name, "-p", str(pid), "--", "sleep", seconds, timeout=float(seconds) + 60)
        addresses = [int(line, 16) for line in run("perf", "script", "-i", data.name, "-F", "ip").split()]
    own: Counter[int] = Counter()
    for start, end, shift in offsets(pid, binary):
        own.update(address - shift for address in addresses if start <= address < end)
    text = run("llvm-symbolizer", f"--obj={binary}", "--inlines", input="\n".join(map(hex, own)))
    files: Counter[str] = Counter()
    for count, frames in zip(own.values(), text.strip().split("\n\n"), strict=True):
        found = MEASURES.search(frames)
        if found:
            files[found[0]] += count
    return len(addresses), files


def main() -> None:
    seconds = sys.argv[1] if len(sys.argv) > 1 else "15"
    binary = os.path.realpath(kvorum_program())
    with Cluster() as cluster:
        node = cluster.add("--threads", "1", "--durability", "written").start()
        load = ["redis-benchmark", "-p", str(node.port), "-r", "2000", "-d", "100", "-q", "-c", "16"]
        for command in ("set", "get"):
            run(*load, "-t", command, "-n", "50000", "-P", "16")
        for command, depth in (("get", "1"), ("get", "16"), ("set", "1"), ("set", "16")):
            busy = subprocess.Popen([*load, "-t", command, "-n", "1000000000", "-P", depth], stdout=subprocess.DEVNULL)
            try:
                samples, files = sampled(node.process.pid, binary, seconds)
            finally:
                kill(busy)
            parts = ", ".join(f"{name} {count / samples:.2%}" for name, count in files.most_common())
            print(f"{command.upper()} P{depth}: {sum(files.values()) / samples:.2%} of {samples} samples: {parts}", flush=True)


if __name__ == "__main__":
    main()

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

from kvtools.harness.local_nodes import Machine, program

# The source files whose only purpose is to collect metrics.
MEASURES = re.compile(
    r"server/src/(observe/|base/)?(command_stats|latency|slow_log|counters|resp/measuring)\.rs"
    r"|node/src/(base/|counters/)?(durations|timings|expired|hot_keys/\w+)\.rs"
)


def output(*words: str, stdin: str = "") -> str:
    return subprocess.run(words, input=stdin, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, check=True).stdout


def offsets(pid: int, binary: str) -> list[tuple[int, int, int]]:
    """Returns the binary's code mappings: start, end, and the offset to subtract to get an address in the
    file.
    """
    code = next(line.split() for line in output("readelf", "-lW", binary).splitlines() if line.strip().startswith("LOAD") and " E " in line)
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
        output("perf", "record", "-q", "-e", "cpu-clock", "-F", "5000", "-o", data.name, "-p", str(pid), "--", "sleep", seconds)
        addresses = [int(line, 16) for line in output("perf", "script", "-i", data.name, "-F", "ip").split()]
    own: Counter[int] = Counter()
    for start, end, shift in offsets(pid, binary):
        own.update(address - shift for address in addresses if start <= address < end)
    text = output("llvm-symbolizer", f"--obj={binary}", "--inlines", stdin="\n".join(map(hex, own)))
    files: Counter[str] = Counter()
    for count, frames in zip(own.values(), text.strip().split("\n\n"), strict=True):
        found = MEASURES.search(frames)
        if found:
            files[found[0]] += count
    return len(addresses), files


def main() -> None:
    seconds = sys.argv[1] if len(sys.argv) > 1 else "15"
    binary = os.path.realpath(program())
    with Machine() as machine:
        node = machine.node("alone", "--threads", "1", "--durability", "written")
        node.start()
        load = ["redis-benchmark", "-p", node.resp.rpartition(":")[2], "-r", "2000", "-d", "100", "-q", "-c", "16"]
        for command in ("set", "get"):
            output(*load, "-t", command, "-n", "50000", "-P", "16")
        for command, depth in (("get", "1"), ("get", "16"), ("set", "1"), ("set", "16")):
            busy = subprocess.Popen([*load, "-t", command, "-n", "1000000000", "-P", depth], stdout=subprocess.DEVNULL)
            try:
                samples, files = sampled(node.process.pid, binary, seconds)
            finally:
                busy.kill()
                busy.wait()
            parts = ", ".join(f"{name} {count / samples:.2%}" for name, count in files.most_common())
            print(f"{command.upper()} P{depth}: {sum(files.values()) / samples:.2%} of {samples} samples: {parts}", flush=True)


if __name__ == "__main__":
    main()

"""Runs a `cargo test` command, and then lists the tests that have used the most CPU time.

    scripts/ci/slowest-tests [--top 20] cargo test --workspace [FILTER]

Cargo starts each test program through this module, which gives every test a process of its own. A test's time includes
the nodes that it has started and waited for. Doctests, and test programs that are given options other than --skip=, run as usual.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from kvtools.harness.options import argument_parser

# Names the file to which the runner appends its results.
RESULTS_VARIABLE = "SLOWEST_TESTS_RESULTS"
RUNNER_FLAG = "--as-runner"

# A test that takes longer is killed, so that its output is shown and the others still run.
TEST_SECONDS_MAX = 900


class Result(NamedTuple):
    cpu_seconds: float
    elapsed_seconds: float
    name: str
    has_passed: bool


def list_tests(program: str, arguments: list[str]) -> list[str]:
    listing = subprocess.check_output([program, "--list", "--format", "terse", *arguments], text=True)
    return [line.removesuffix(": test") for line in listing.splitlines()]


def kill_with_descendants(pid: int) -> None:
    """Kills a test and its nodes. A process group of their own would keep Ctrl-C from reaching them."""
    children = []
    for file in Path("/proc").glob("[0-9]*/status"):
        with suppress(OSError):
            if f"\nPPid:\t{pid}\n" in file.read_text(errors="replace"):
                children.append(int(file.parent.name))

    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)
    for child in children:
        kill_with_descendants(child)


def run_test(program: str, name: str) -> Result:
    # A pipe would stay open if the test left a node running.
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        start = time.monotonic()
        command = [program, "--nocapture", "--exact", name]
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

        def end_hang() -> None:
            print(f"test {name} is OVER THE LIMIT of {TEST_SECONDS_MAX} s", flush=True)
            kill_with_descendants(process.pid)

        timer = threading.Timer(TEST_SECONDS_MAX, end_hang)
        timer.start()
        _, status, usage = os.wait4(process.pid, 0)
        timer.cancel()
        process.returncode = os.waitstatus_to_exitcode(status)

        output.seek(0)
        text = output.read()

    # The test's nodes write to the same file, possibly in the middle of a line.
    has_passed = process.returncode == 0 and "test result: " in text
    details = text.partition("test result: ")[0]
    verdict = "ok" if has_passed else f"FAILED with status {process.returncode}\n{details}"
    print(f"test {name} ... {verdict}\n", end="", flush=True)
    return Result(usage.ru_utime + usage.ru_stime, time.monotonic() - start, f"{Path.cwd().name} {name}", has_passed)


def run_program(program: str, filters: list[str]) -> int:
    """Runs the tests of one program, and reports their number as the program itself would."""
    has_options = any(word.startswith("-") and not word.startswith("--skip=") for word in filters)
    if Path(program).parent.name != "out" or has_options:
        os.execv(program, [program, *filters])

    ignored = list_tests(program, ["--ignored", *filters])
    names = [name for name in list_tests(program, filters) if name not in ignored]
    with ThreadPoolExecutor(int(os.environ.get("RUST_TEST_THREADS") or os.cpu_count() or 1)) as pool:
        results = list(pool.map(lambda name: run_test(program, name), names))

    with Path(os.environ[RESULTS_VARIABLE]).open("a") as file:
        file.writelines(json.dumps(result) + "\n" for result in results)

    failed = sum(not result.has_passed for result in results)
    print(f"test result: {'FAILED' if failed else 'ok'}. {len(results) - failed} passed; {failed} failed; {len(ignored)} ignored")
    return 101 if failed else 0


def print_slowest(results: list[Result], count: int) -> None:
    total = sum(result.cpu_seconds for result in results)
    print(f"== the slowest of {len(results)} tests, which have used {total:.0f} CPU seconds")
    print(f"{'CPU s':>7} {'elapsed':>7}  test")
    for result in sorted(results, reverse=True)[:count]:
        print(f"{result.cpu_seconds:7.1f} {result.elapsed_seconds:7.1f}  {result.name}")


def main() -> int:
    if sys.argv[1:2] == [RUNNER_FLAG]:
        return run_program(sys.argv[2], sys.argv[3:])

    parser = argument_parser(__doc__)
    parser.add_argument("--top", type=int, default=20, help="the number of tests to list")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    arguments = parser.parse_args()
    if not arguments.command:
        parser.error("the command is missing")

    host = subprocess.check_output(["rustc", "--print", "host-tuple"], text=True).strip()
    runner_variable = f"CARGO_TARGET_{host.upper().replace('-', '_')}_RUNNER"
    with tempfile.NamedTemporaryFile("r") as file:
        variables = {runner_variable: f"python3 -m kvtools.ci.slowest_tests {RUNNER_FLAG}", RESULTS_VARIABLE: file.name}
        status = subprocess.call(arguments.command, env=os.environ | variables)
        print_slowest([Result(*json.loads(line)) for line in file], arguments.top)
    return status


if __name__ == "__main__":
    sys.exit(main())

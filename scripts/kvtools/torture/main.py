"""The command line of scripts/ci/torture."""

import argparse
import itertools
import random
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

from kvtools.harness.shim import build_library
from kvtools.torture.cluster import RESTING_KEYS
from kvtools.torture.faults.table import FAULTS, PREVIOUS_FAULTS, STRESS_FAULTS, Kind
from kvtools.torture.layout import Layout
from kvtools.torture.node import PREVIOUS_RELEASE, Program
from kvtools.torture.trial import Interrupts, Settings, run_seed
from kvtools.torture.workloads.append import AppendWorkload, OrderWorkload
from kvtools.torture.workloads.atomic import AtomicWorkload
from kvtools.torture.workloads.available import AvailableWorkload
from kvtools.torture.workloads.bank import BankWorkload
from kvtools.torture.workloads.base import Workload
from kvtools.torture.workloads.entity import EntityWorkload
from kvtools.torture.workloads.expiry import ExpiryWorkload
from kvtools.torture.workloads.feed import FeedWorkload
from kvtools.torture.workloads.model import ModelWorkload
from kvtools.torture.workloads.moves import MoveWorkload
from kvtools.torture.workloads.past import PastWorkload
from kvtools.torture.workloads.pipelines import IncrementWorkload, PipelineWorkload
from kvtools.torture.workloads.queues import AbandonedWorkload, QueueWorkload
from kvtools.torture.workloads.tracking import TrackingWorkload
from kvtools.torture.workloads.users import UserWorkload

T = TypeVar("T")

WORKLOAD_TYPES: list[type[Workload]] = [
    ModelWorkload, AppendWorkload, BankWorkload, QueueWorkload, AbandonedWorkload,
    PipelineWorkload, IncrementWorkload, TrackingWorkload, UserWorkload, EntityWorkload, AvailableWorkload,
    OrderWorkload, AtomicWorkload, MoveWorkload, ExpiryWorkload, PastWorkload, FeedWorkload,
]
WORKLOADS = {workload.name: workload for workload in WORKLOAD_TYPES}


def _selection(table: dict[str, T]) -> Callable[[str], list[T]]:
    def parse(text: str) -> list[T]:
        names = set(text.split(",")) - {"none"}
        if unknown := names - table.keys():
            raise argparse.ArgumentTypeError(f"unknown: {', '.join(sorted(unknown))}; see --list")
        return [entry for name, entry in table.items() if name in names]

    return parse


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/ci/torture", allow_abbrev=False)
    add = parser.add_argument
    add("program", help=argparse.SUPPRESS)
    add("--seed", type=int, default=random.randrange(1_000_000), metavar="N", help="the first seed (default: random)")
    extent = parser.add_mutually_exclusive_group()
    extent.add_argument("--seeds", type=int, default=1, metavar="COUNT", help="run this many consecutive seeds")
    extent.add_argument("--minutes", type=float, metavar="M", help="start consecutive seeds for this long")
    add("--nodes", type=int, choices=[3, 5], default=3, help="the initial number of nodes (default: 3)")
    add("--seconds", type=float, default=45, metavar="S", help="the length of a seed's fault phase (default: 45)")
    add("--bound", type=float, default=180, metavar="S", help="the time allowed for each recovery (default: 180)")
    add("--faults", type=_selection(FAULTS), metavar="A,B", help="only these faults, or none")
    ordinary = {name: fault for name, fault in FAULTS.items() if fault.kind is not Kind.FOUNDING}
    add("--first", type=_selection(ordinary), default=[], metavar="A,B", help="inject each of these faults before the random ones")
    add("--workloads", type=_selection(WORKLOADS), metavar="A,B", help="only these workloads, or none")
    add(
        "--layout", choices=[layout.value for layout in Layout],
        help="the replica groups: four, a new number every few seconds, one, as the planner decides, or 16 (default: depends on the seed)",
    )
    add(
        "--previous", metavar="PROGRAM",
        help=f"restart nodes with this build of release {PREVIOUS_RELEASE} or with the program under test, and finalize the upgrade at the end",
    )
    add("--resting-keys", type=int, default=RESTING_KEYS, metavar="COUNT", help=f"the size of the available namespace (default: {RESTING_KEYS})")
    add("--plain", action="store_true", help="run the nodes without --stress")
    add("--list", action="store_true", help="list the faults and workloads")
    arguments = parser.parse_args()
    if arguments.workloads is None:
        arguments.workloads = WORKLOAD_TYPES
    if arguments.previous is not None:
        if not shutil.which(arguments.previous):
            parser.error(f"--previous: {arguments.previous!r} is not a program")
        if arguments.faults is None:
            arguments.faults = PREVIOUS_FAULTS
        if unsupported := [fault.name for fault in arguments.faults + arguments.first if fault not in PREVIOUS_FAULTS]:
            parser.error(f"--previous cannot be combined with the faults {', '.join(unsupported)}")
    elif arguments.faults is None:
        arguments.faults = [fault for fault in FAULTS.values() if not (arguments.plain and fault in STRESS_FAULTS)]
    return arguments


def _print_list() -> None:
    print("faults:")
    for name, fault in FAULTS.items():
        print(f"  {name:21}{fault.inject.__doc__}")
    print("workloads:")
    for name, workload in WORKLOADS.items():
        print(f"  {name:21}{workload.__doc__}")


def _seeds(arguments: argparse.Namespace) -> Iterator[int]:
    seeds = itertools.count(arguments.seed)
    if arguments.minutes is None:
        return itertools.islice(seeds, arguments.seeds)
    deadline = time.monotonic() + 60 * arguments.minutes
    return itertools.takewhile(lambda _: time.monotonic() < deadline, seeds)


def main() -> int:
    arguments = _parse_arguments()
    if arguments.list:
        _print_list()
        return 0
    interrupts, passed, failed = Interrupts(), 0, []
    with tempfile.TemporaryDirectory(prefix="kvorum-shim-") as directory:
        program = Program(arguments.program, build_library(Path(directory)), not arguments.plain, arguments.previous)
        layout = Layout(arguments.layout) if arguments.layout else None
        settings = Settings(
            program, arguments.nodes, arguments.seconds, arguments.bound, arguments.faults, arguments.first,
            arguments.workloads, layout, arguments.resting_keys,
        )
        for seed in itertools.takewhile(lambda _: not interrupts.received, _seeds(arguments)):
            if not run_seed(settings, seed, interrupts):
                failed.append(seed)
            elif not interrupts.received:
                passed += 1
    if failed:
        print(f"failed seeds: {' '.join(map(str, failed))}")
    print(f"checks: {passed} passed, {len(failed)} failed")
    if interrupts.received:
        return 128 + interrupts.received
    return 0 if passed and not failed else 1


if __name__ == "__main__":
    sys.exit(main())

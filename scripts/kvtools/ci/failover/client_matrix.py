"""The Sentinel clients that scripts/ci/failover installs, and what each of them can do."""

import os
import sys
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).parent


@dataclass(frozen=True)
class Library:
    """A client library in one version and configuration."""

    # Also the name of its connections and of the list that it writes.
    name: str
    # Takes the arguments of writer.py.
    program: tuple[object, ...]
    # Whether it moves to the new primary at `+switch-master`.
    follows_events: bool = False
    # Whether it leaves a primary that hangs together with the first sentinel.
    leaves_frozen: bool = True
    reads_replicas: bool = True
    # Whether it refuses a replica that reports the role `master`.
    checks_role: bool = False


def node_libraries(directory: Path, version: int) -> list[Library]:
    program = ("node", directory / "writer.mjs")
    return [
        Library(f"ioredis-{version}", program, leaves_frozen=False, checks_role=True),
        Library(f"ioredis-detector-{version}", program, follows_events=True, reads_replicas=False),
        Library(f"node-redis-{version}", program, follows_events=True, leaves_frozen=False),
    ]


def latest(installed: Path) -> list[Library]:
    return [Library("redis-py-8.2", (sys.executable, HERE / "writer.py")), *node_libraries(installed, 6)]


def others(installed: Path) -> list[Library]:
    """Returns the clients that `--all-clients` adds."""

    def python(directory: Path, script: str) -> tuple[object, ...]:
        return ("env", f"PYTHONPATH={directory}:{os.environ['PYTHONPATH']}", sys.executable, HERE / script)

    php = ("php", "-d", "error_reporting=E_ALL&~E_DEPRECATED", HERE / "writer.php")
    return [
        *(Library(directory.name, python(directory, "writer.py")) for directory in sorted(installed.glob("redis-py-*"))),
        Library("django-redis", python(installed / "django", "django_writer.py"), reads_replicas=False),
        *node_libraries(installed / "node-5", 5),
        Library("redis-rb", ("ruby", HERE / "writer.rb"), checks_role=True),
        Library("predis", php, checks_role=True),
        Library("phpredis", php, reads_replicas=False),
        Library("go-redis", (installed / "go-writer",), reads_replicas=False),
    ]

"""Builds the images of packaging/Dockerfile without a container daemon, and runs them with runc."""

import json
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from kvtools.harness.paths import ROOT
from kvtools.harness.processes import run
from kvtools.harness.wait import until

# The capabilities of Docker's default set that a server could use.
CAPABILITIES = ("CHOWN", "DAC_OVERRIDE", "FOWNER", "KILL", "SETGID", "SETUID")
OPTIONS = {"USER": "user", "ENV": "env", "WORKDIR": "workingdir", "VOLUME": "volume", "EXPOSE": "exposedports", "ENTRYPOINT": "entrypoint", "CMD": "cmd"}


def instructions(stage: str) -> dict[str, list[str]]:
    """Returns the arguments of the last instruction of each kind in a stage of the Dockerfile."""
    text = Path(ROOT, "packaging/Dockerfile").read_text()
    lines = text.partition(f"FROM scratch AS {stage}\n")[2].partition("\n\n")[0].splitlines()

    found = {}
    for line in lines:
        name, _, arguments = line.partition(" ")
        words = re.search(r"\[.*\]", arguments)
        found[name] = json.loads(words[0]) if words else arguments.split()
    return found


def environment(stage: str) -> dict[str, str]:
    return dict(assignment.split("=") for assignment in instructions(stage)["ENV"])


def build(stage: str, program: str, tag: str, archive: Path, work: Path) -> None:
    """Writes an OCI archive. That format has no place for the Dockerfile's health check."""
    root = work / "root"
    run(Path(ROOT, "packaging/image/assemble"), stage, program, root)
    [owner] = [word.removeprefix("--chown=") for word in instructions(stage)["COPY"] if word.startswith("--chown=")]
    run("chown", owner, root / "data")

    layout = work / "layout"
    image = f"--image={layout}:{tag}"
    run("umoci", "init", "--layout", layout)
    run("umoci", "new", image)
    run("umoci", "insert", image, root, "/")

    options = [f"--config.{option}={word}" for name, option in OPTIONS.items() for word in instructions(stage).get(name, [])]
    run("umoci", "config", image, *options)
    run("umoci", "gc", "--layout", layout)
    run("tar", "-C", layout, "-cf", archive, ".")


@dataclass
class Container:
    """A running container, whose network has only its own loopback interface."""

    runc: list[str]
    name: str

    def execute(self, *command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([*self.runc, "exec", self.name, *command], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60)

    def output(self, *command: str) -> str:
        done = self.execute(*command)
        assert done.returncode == 0, done
        return done.stdout.strip()


class Image:
    """An unpacked archive."""

    def __init__(self, stage: str, archive: Path, tag: str, work: Path) -> None:
        self.instructions = instructions(stage)
        self.work = work
        self.bundle = work / "bundle"

        layout = work / "layout"
        layout.mkdir()
        run("tar", "-C", layout, "-xf", archive)
        run("umoci", "unpack", f"--image={layout}:{tag}", self.bundle)
        self.specification = (self.bundle / "config.json").read_text()

    def new_volume(self) -> Path:
        """Returns a directory that belongs to the owner of /data, as Docker creates it for a named volume."""
        volume = Path(tempfile.mkdtemp(dir=self.work))
        owner = (self.bundle / "rootfs/data").stat()
        shutil.chown(volume, owner.st_uid, owner.st_gid)
        return volume

    def configure(self, volume: Path, command: Sequence[str], variables: Sequence[str], capabilities: Sequence[str]) -> None:
        specification = json.loads(self.specification)
        specification["root"]["readonly"] = True
        specification["linux"].pop("resources", None)
        specification["mounts"] = [mount for mount in specification["mounts"] if mount["destination"] not in ("/data", "/sys/fs/cgroup")]
        specification["mounts"].append({"destination": "/data", "source": str(volume), "options": ["bind"]})

        process = specification["process"]
        process["terminal"] = False
        process["env"] += variables
        process["rlimits"] = []
        process["capabilities"] = {kind: [f"CAP_{name}" for name in capabilities] for kind in ("bounding", "effective", "permitted")}
        if command:
            process["args"] = [*self.instructions["ENTRYPOINT"], *command]

        (self.bundle / "config.json").write_text(json.dumps(specification))

    @contextmanager
    def started(
        self, volume: Path, check: Sequence[str], command: Sequence[str] = (), variables: Sequence[str] = (), capabilities: Sequence[str] = CAPABILITIES
    ) -> Iterator[Container]:
        """Runs a container until `check` succeeds in it. Afterwards it must stop cleanly on SIGTERM."""
        self.configure(volume, command, variables, capabilities)
        container = Container(["runc", "--root", str(self.work / "runc")], f"kvorum-{os.getpid()}")
        log = self.work / "container.log"
        with log.open("w") as output:
            words = [*container.runc, "run", "--bundle", str(self.bundle), container.name]
            process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

        def is_healthy() -> bool:
            assert process.poll() is None, f"{command} exited: {log.read_text()[-2000:]}"
            # Until then, runc may still be setting up the container.
            return "ready" in log.read_text().lower() and container.execute(*check).returncode == 0

        try:
            until("the container is healthy", 60, is_healthy, every=0.1)
            yield container
            process.terminate()
            assert process.wait(timeout=60) == 0, log.read_text()[-2000:]
        finally:
            run(*container.runc, "delete", "--force", container.name, check=False)
            process.wait(timeout=60)

"""JuiceFS with its metadata in the server and its blocks in a directory. `juicefs sync` needs no FUSE."""

import hashlib
import os
import random
import re
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from kvtools.ci.applications.setups import SETUPS, start_servers
from kvtools.harness.cluster import Cluster
from kvtools.harness.processes import run

CLIENTS = 3
FILES_PER_CLIENT = 100
BLOCK_BYTES = 4 << 20


def juicefs(*words: object, volume: str = "") -> str:
    """Runs a subcommand and returns its log. `volume` is the address that jfs://VOLUME stands for."""
    # By default, garbage collection skips the blocks of the last hour.
    environment = os.environ | {"VOLUME": volume, "JFS_GC_SKIPPEDTIME": "0"}
    log = run("juicefs", "--no-agent", *words, stderr=subprocess.STDOUT, env=environment)

    # Some failures do not affect the exit status.
    assert "<ERROR>" not in log, log
    return log


def create_files(root: Path) -> None:
    generator = random.Random(0)
    for client in range(CLIENTS):
        for number in range(FILES_PER_CLIENT):
            file = root / str(client) / f"directory {number % 7}" / f"fïle {number}"
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(generator.randbytes(number * 100))

    (root / "0/large").write_bytes(generator.randbytes(BLOCK_BYTES + 1))
    (root / "0/link").symlink_to("large")


def change_files(root: Path) -> None:
    for file in list(root.rglob("fïle *1")):
        file.unlink()
    for file in root.rglob("fïle *2"):
        file.write_text(file.name)


def upload(root: Path, volumes: list[str]) -> None:
    """Copies each subdirectory with its own client, all at the same time."""

    def sync(client: int) -> None:
        volume = volumes[client % len(volumes)]
        juicefs("sync", "--links", "--delete-dst", f"{root}/{client}/", f"jfs://VOLUME/{client}/", volume=volume)

    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(sync, range(CLIENTS)))


def contents(root: Path) -> dict[Path, str]:
    return {
        file.relative_to(root): os.readlink(file) if file.is_symlink() else hashlib.sha256(file.read_bytes()).hexdigest()
        for file in root.rglob("*")
        if not file.is_dir()
    }


def check_volume(volume: str, expected: Path) -> None:
    juicefs("fsck", volume)

    with tempfile.TemporaryDirectory() as copy:
        juicefs("sync", "--links", "jfs://VOLUME/", f"{copy}/", volume=volume)
        assert contents(Path(copy)) == contents(expected)


@pytest.mark.parametrize("setup", SETUPS)
def test_juicefs(cluster: Cluster, setup: str) -> None:
    """Files are intact after concurrent uploads, changes, garbage collection, and a dump that is loaded elsewhere."""
    servers = start_servers(cluster, setup)
    volumes = [f"redis://{server.resp}/0" for server in servers]
    volume = volumes[0]
    juicefs("format", "--storage", "file", "--bucket", f"{cluster.directory}/blocks/", "--trash-days", 0, volume, "files")

    files = cluster.directory / "files"
    create_files(files)
    upload(files, volumes)
    check_volume(volume, files)

    change_files(files)
    upload(files, volumes)
    juicefs("gc", "--compact", "--delete", volume)
    report = juicefs("gc", volume)
    assert re.search(r"\b0 leaked", report), report
    check_volume(volume, files)

    dump = cluster.directory / "dump.json"
    restored = f"redis://{servers[-1].resp}/1"
    juicefs("dump", volume, dump)
    juicefs("load", restored, dump)
    check_volume(restored, files)

"""The fixtures of the backup scenarios."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvtools.ci.backups.object_storage import Storage
from kvtools.ci.backups.rig import Rig
from kvtools.harness.cluster import Cluster
from kvtools.harness.processes import kill


@pytest.fixture(scope="module")
def storage() -> Iterator[Storage]:
    with tempfile.TemporaryDirectory(prefix="seaweedfs-") as directory:
        storage = Storage(Path(directory))
        try:
            storage.wait()
            yield storage
        finally:
            kill(storage.process)


@pytest.fixture
def rig(cluster: Cluster, storage: Storage) -> Rig:
    return Rig(cluster, storage, prefix=cluster.directory.name)

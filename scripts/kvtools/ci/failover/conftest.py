"""Chooses the client libraries."""

import os

import pytest

from kvtools.ci.failover import client_matrix
from kvtools.ci.failover.rig import Rig
from kvtools.harness.cluster import Cluster
from kvtools.harness.paths import TARGET


@pytest.fixture
def rig(cluster: Cluster) -> Rig:
    installed = TARGET.absolute() / "failover"
    others = client_matrix.others(installed) if os.environ.get("ALL_CLIENTS") else []
    return Rig(cluster, client_matrix.latest(installed) + others)

"""Operates the chart as the manual describes, while clients write. No step may lose an acknowledged write."""

import json
import os
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

from kvtools.ci.kubernetes.control_plane import NAMESPACE
from kvtools.ci.kubernetes.load import PASSWORD
from kvtools.ci.kubernetes.release import Release
from kvtools.ci.kubernetes.rendering import parent_chart
from kvtools.harness.checks import Checks
from kvtools.harness.cluster import Cluster
from kvtools.harness.paths import ROOT
from kvtools.harness.processes import run

# The last commit of release 0.5.0.
PREVIOUS = "5c8b6563"


def installed(owner: Cluster) -> Release:
    release = Release(owner)
    release.helm("install")
    release.settle("the installation")
    return release


def membership(owner: Cluster) -> None:
    release = installed(owner)
    release.upgrade("replicas=4")
    release.settle("adding a node")

    release.execute(0, "cluster remove shop-3")
    release.upgrade("replicas=3")
    release.settle("removing a node")
    release.kubectl("delete pvc data-shop-3")

    release.kubectl("delete pvc data-shop-0 --wait=false")
    release.kubectl("delete pod shop-0")
    release.settle("replacing a volume")
    release.wait("the replicas are equal", lambda: release.attempt(0, "cluster verify")[0])

    for name in release.pods():
        process = release.kubelet.worker(name).process
        assert process
        process.kill()
    release.settle("killing all containers")


def larger_volumes(owner: Cluster) -> None:
    release = installed(owner)
    release.upgrade("storage.size=20480Mi")
    release.assert_refused("storage.size=30Gi", "--cascade=orphan")
    release.assert_refused("restore.from=/data/backup", "only a new cluster")
    release.assert_refused("naming=standard", "would start an empty cluster")
    release.assert_refused("fullnameOverride=other", "would start an empty cluster")

    patch = json.dumps({"spec": {"resources": {"requests": {"storage": "30Gi"}}}}, separators=(",", ":"))
    release.kubectl(f"patch pvc data-shop-0 data-shop-1 data-shop-2 --patch {patch}")
    release.kubectl("delete statefulset shop --cascade=orphan")
    release.upgrade("storage.size=30Gi")
    release.settle("enlarging the volumes")


def previous_chart(directory: Path) -> Path:
    run("git", "archive", f"--output={directory}/chart.tar", PREVIOUS, "packaging/helm", "ops/alerts.yml", cwd=ROOT)
    run("tar", "-xf", "chart.tar", cwd=directory)
    return directory / "packaging/helm/kvorum"


def upgrade(owner: Cluster) -> None:
    release = Release(owner)
    release.add_image(run(ROOT / "scripts/ci/previous-release", timeout=3600).strip())
    release.helm("install", chart=previous_chart(owner.directory))
    release.settle("installing the previous release")

    release.helm("upgrade", "--reuse-values")
    release.settle("the upgrade")
    assert "is finalized" in release.execute(0, "cluster upgrade --finalize")
    release.wait("a permission is reserved", lambda: "within" in release.attempt(1, "cluster request-stop")[1])
    release.load.check("finalizing")


def wrong_secret(owner: Cluster) -> None:
    """Regression test: the pod that had never reached its cluster waited in its hook."""
    release = installed(owner)
    release.create_secret("mistaken", "the-secret-of-another-cluster")
    former = release.pods()["shop-2"]["metadata"]["uid"]
    release.upgrade("secret=mistaken")
    release.wait("the last pod has the wrong secret", lambda: release.is_replaced("shop-2", former))
    release.load.check("the broken upgrade")

    release.helm("rollback")
    release.settle("the rollback")


def generated_secret(owner: Cluster) -> None:
    release = Release(owner)
    release.kubectl(f"create secret generic password --from-literal=password={PASSWORD}")
    release.helm("install", "--set", "secret=password")
    release.settle("the installation")

    read = partial(release.kubectl, "get secret shop-generated --output jsonpath={.data.cluster-secret}")
    generated = read()
    # This Secret has a cluster secret of its own, which the running pods do not know.
    release.upgrade("secret=shop")
    release.settle("the upgrade")
    assert generated and read() == generated


def failed_installation(owner: Cluster) -> None:
    """Regression test: the pods that were deleted after the correction came back with the mistake."""
    release = Release(owner)
    release.helm("install", "--set", "settings.durability=mistaken")
    release.wait("the pods have started", lambda: [pod["status"]["phase"] for pod in release.pods().values()] == ["Running"] * 3)

    former = release.pods()["shop-2"]["metadata"]["uid"]
    release.upgrade("settings.durability=synced")
    release.wait("the last pod is replaced", lambda: release.is_replaced("shop-2", former))
    for name in ("shop-0", "shop-1"):
        release.kubectl(f"delete pod {name}")
    release.settle("the correction")


def rollback_of_replicas(owner: Cluster) -> None:
    """Regression test: two hooks passed together, and left shards without a majority."""
    release = installed(owner)
    release.upgrade("replicas=5")
    release.settle("adding two nodes")

    def needs_one_of_both() -> bool:
        return any({"shop-3", "shop-4"} <= set(line.split()) for line in release.execute(0, "cluster status --shards").splitlines())
    release.wait("a shard has replicas on both new nodes", needs_one_of_both)
    release.wait("the moves have ended", lambda: release.attempt(0, "cluster may-stop shop-3")[0] and release.attempt(0, "cluster may-stop shop-4")[0])

    release.helm("rollback")
    release.wait("a pod has stopped", lambda: len(release.pods()) < 5)
    release.load.check("the rollback")

    [stopped] = {"shop-3", "shop-4"} - release.pods().keys()
    release.wait("the stopped node is removed", lambda: release.attempt(0, f"cluster remove --force {stopped}")[0])
    release.settle("removing the first node")

    [other] = {"shop-3", "shop-4"} - {stopped}
    release.wait("the other node is removed", lambda: release.attempt(0, f"cluster remove --force {other}")[0])
    release.load.check("removing the second node")


def uninstallation(owner: Cluster) -> None:
    """With TLS, whose certificate does not name localhost. Regression test: the pods waited for each other in their hooks."""
    release = Release(owner)
    options = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:*.shop-nodes.{NAMESPACE}.svc"
    run("openssl", "req", "-x509", *options.split(), "-keyout", "tls.key", "-out", "tls.crt", cwd=release.api.directory)
    release.kubectl("create secret generic certificate --from-file=tls.key --from-file=tls.crt --from-file=ca.crt=tls.crt")

    values = "tls.secret=certificate,settings.tls=optional,ipv6=true,sentinel.enabled=true"
    release.helm("install", "--set", values)
    release.settle("the installation")
    assert ".shop-nodes." in release.execute(0, "cli --insecure --resp localhost:26379 SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")

    release.kubectl("delete pod shop-1")
    release.settle("deleting a pod")
    assert "shop-1 may stop within" in (owner.directory / "shop-1.log").read_text()

    release.helm("uninstall")
    release.wait("all pods have ended", lambda: not release.pods())
    release.helm("install", "--set", values)
    release.settle("installing again")


def dependency(owner: Cluster) -> None:
    release = Release(owner, "shop-kvorum")
    release.helm("install", chart=parent_chart(owner.directory))
    release.settle("the installation")

    budget = json.loads(release.kubectl("get poddisruptionbudget shop-kvorum --output json"))
    assert budget["status"]["expectedPods"] == 3
    assert len(release.load.addresses()) == 3


def earlier_dependency(owner: Cluster) -> None:
    """Regression test: while its StatefulSet was deleted for a change of size, it got the new names and an empty cluster."""
    release = Release(owner)
    earlier = parent_chart(owner.directory / "earlier", previous_chart(owner.directory), application="")
    version = run(owner.program, "--version").split()[1]
    release.helm("install", "--set", f"kvorum.image.tag={version}", chart=earlier)
    release.settle("the installation")

    release.kubectl("delete statefulset shop --cascade=orphan")
    release.helm("upgrade", "--set", "kvorum.storage.size=30Gi", chart=parent_chart(owner.directory, application=""))
    release.settle("the upgrade")


SCENARIOS = [membership, larger_volumes, upgrade, wrong_secret, generated_secret, failed_installation, rollback_of_replicas, uninstallation, dependency, earlier_dependency]


def main() -> None:
    known: dict[str, Callable[[Cluster], None]] = {scenario.__name__: scenario for scenario in SCENARIOS}
    if unknown := set(sys.argv[1:]) - known.keys():
        sys.exit(f"unknown: {', '.join(unknown)}; the scenarios are {', '.join(known)}")

    os.umask(0o022)
    checks = Checks()
    for name in sys.argv[1:] or known:
        with Cluster(namespaces=12) as owner:
            checks.run(name, partial(known[name], owner), owner.logs)
    checks.finish()


if __name__ == "__main__":
    main()

"""A release of the chart in a Kubernetes of its own, with the commands of an operator."""

import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

from kvtools.ci.kubernetes.control_plane import CORE, NAMESPACE, ControlPlane, Object
from kvtools.ci.kubernetes.kubelet import Kubelet
from kvtools.ci.kubernetes.load import PASSWORD, Load
from kvtools.ci.kubernetes.rendering import CHART
from kvtools.harness.cluster import Cluster
from kvtools.harness.processes import run
from kvtools.harness.wait import until

RELEASE = "shop"
# It is far shorter than the time for which a hook waits, so a pod that is stuck there fails the scenario.
WAIT_SECONDS = 600


class Release:
    """`name` is that of the StatefulSet."""

    def __init__(self, owner: Cluster, name: str = RELEASE) -> None:
        self.name = name
        self.directory = owner.directory
        self.directory.chmod(0o755)
        self.add_image(owner.program)

        self.api = ControlPlane(owner)
        self.kubelet = Kubelet(self.api)
        self.load = Load(self.api, name)
        self.create_secret(name, "the-secret-of-this-cluster")

    def add_image(self, program: str) -> None:
        """Makes a program available under the tag of its version."""
        image = self.directory / "images" / run(program, "--version").split()[1]
        image.mkdir(parents=True)
        shutil.copy(program, image / "kvorum")

    def create_secret(self, name: str, cluster_secret: str) -> None:
        self.kubectl(f"create secret generic {name} --from-literal=password={PASSWORD} --from-literal=cluster-secret={cluster_secret}")

    def kubectl(self, line: str) -> str:
        return self.api.tool("kubectl", *line.split())

    def helm(self, action: str, *flags: str, chart: Path = CHART) -> None:
        charts = [chart] if action in ("install", "upgrade") else []
        self.api.tool("helm", action, RELEASE, *charts, *flags)

    def upgrade(self, values: str) -> None:
        self.helm("upgrade", "--reuse-values", "--set", values)

    def assert_refused(self, values: str, advice: str) -> None:
        try:
            self.upgrade(values)
        except AssertionError as error:
            assert advice in str(error), error
        else:
            raise AssertionError(f"{values} was accepted")

    def pods(self) -> dict[str, Object]:
        return {pod["metadata"]["name"]: pod for pod in self.api.items(f"{CORE}/pods") if pod["metadata"]["name"].startswith(f"{self.name}-")}

    def is_replaced(self, name: str, former_uid: str) -> bool:
        pod = self.pods().get(name)
        return bool(pod and pod["metadata"]["uid"] != former_uid and pod["status"]["phase"] == "Running")

    def wait(self, goal: str, condition: Callable[[], object]) -> None:
        def is_reached() -> bool:
            assert not self.kubelet.failures, self.kubelet.failures[0]
            return bool(condition())
        until(goal, WAIT_SECONDS, is_reached, every=1, explain=lambda: self.kubectl("get pods --show-labels"))

    def is_rolled_out(self) -> bool:
        stateful_set = self.api.request("GET", f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{self.name}") or {}
        status = stateful_set["status"]
        pods = self.pods().values()

        def is_current(pod: Object) -> bool:
            is_ready = any(condition["type"] == "Ready" and condition["status"] == "True" for condition in pod["status"].get("conditions", []))
            is_updated = pod["metadata"]["labels"]["controller-revision-hash"] == status["updateRevision"]
            return is_ready and is_updated and "deletionTimestamp" not in pod["metadata"]
        is_observed = status.get("observedGeneration") == stateful_set["metadata"]["generation"]
        return is_observed and len(pods) == stateful_set["spec"]["replicas"] and all(map(is_current, pods))

    def settle(self, step: str) -> None:
        """Waits until all pods are current and ready, and checks the data."""
        self.wait(f"the rollout ends after {step}", self.is_rolled_out)
        self.load.check(step)

    def attempt(self, ordinal: int, line: str) -> tuple[bool, str]:
        """Runs a subcommand as `kubectl exec` would. Returns whether it has succeeded, and its output."""
        process = self.kubelet.worker(f"{self.name}-{ordinal}").container.spawn(line.split(), subprocess.PIPE)
        output, errors = process.communicate(timeout=WAIT_SECONDS)
        return process.returncode == 0, (output + errors).decode(errors="replace")

    def execute(self, ordinal: int, line: str) -> str:
        has_succeeded, output = self.attempt(ordinal, line)
        assert has_succeeded, f"{line}: {output}"
        return output

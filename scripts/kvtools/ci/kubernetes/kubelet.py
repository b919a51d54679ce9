"""Stands in for the kubelets of several machines, for the provisioner of volumes, and for DNS."""

import subprocess
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable
from datetime import UTC, datetime

from kvtools.ci.kubernetes.container import Container, Probe
from kvtools.ci.kubernetes.control_plane import CORE, NAMESPACE, ControlPlane, Object
from kvtools.harness.processes import kill

MACHINES = 6
TICK_SECONDS = 0.5
RESTART_SECONDS = 3
# The hosts file is overwritten at one length, because the pods have mounted its inode, and must never see it empty.
HOSTS_BYTES = 4096


class PodWorker:
    """Runs the container of a pod until the pod is deleted."""

    def __init__(self, kubelet: "Kubelet", pod: Object, number: int) -> None:
        self.kubelet = kubelet
        self.container = Container(kubelet.api, pod, number)
        self.path = f"{CORE}/pods/{pod['metadata']['name']}"
        self.uid = pod["metadata"]["uid"]
        self.process: subprocess.Popen[bytes] | None = None
        # As with a watch, the hooks of pods that are deleted together begin together.
        self.deletion = threading.Event()
        self.reported: tuple[str, bool] | None = None

    def grace_seconds(self) -> int | None:
        """Returns `None` unless the pod is being deleted."""
        pod = self.kubelet.pods.get(self.uid)
        if not pod or self.kubelet.stopping.is_set():
            return 0
        return int(pod["metadata"]["deletionGracePeriodSeconds"]) if "deletionTimestamp" in pod["metadata"] else None

    def run(self) -> None:
        try:
            while self.grace_seconds() is None:
                if not self.container.prepare():
                    self.report("Pending", False)
                elif self.supervise():
                    break
                time.sleep(RESTART_SECONDS)
            self.terminate()
        finally:
            if self.process:
                kill(self.process)

        self.report("Succeeded", False)
        self.kubelet.api.request("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})
        self.kubelet.free_numbers.append(self.container.number)

    def supervise(self) -> bool:
        """Starts the container and probes it. Returns whether the pod was deleted while it was running."""
        self.process = self.container.spawn_logged(self.container.spec["args"])
        startup, liveness, readiness = (Probe(self.container, f"{kind}Probe") for kind in ("startup", "liveness", "readiness"))

        while self.process.poll() is None and not startup.has_failed() and not liveness.has_failed():
            if self.grace_seconds() is not None:
                return True
            for probe in (liveness, readiness) if startup.has_passed else (startup,):
                probe.poll()
            self.report("Running", readiness.has_passed and not readiness.has_failed())
            self.deletion.wait(TICK_SECONDS)

        kill(self.process)
        self.report("Running", False)
        return False

    def terminate(self) -> None:
        """Runs the hook and then sends SIGTERM, whatever the hook's result. Both share the grace period."""
        began = time.monotonic()
        if not (process := self.process):
            return

        def wait_while_running(awaited: subprocess.Popen[bytes]) -> None:
            while awaited.poll() is None and process.poll() is None and time.monotonic() - began < (self.grace_seconds() or 0):
                time.sleep(0.05)
            kill(awaited)

        if (lifecycle := self.container.spec.get("lifecycle")) and process.poll() is None:
            wait_while_running(self.container.spawn_logged(lifecycle["preStop"]["exec"]["command"][1:]))
        process.terminate()
        wait_while_running(process)

    def report(self, phase: str, is_ready: bool) -> None:
        if self.reported == (phase, is_ready) or self.kubelet.stopping.is_set():
            return
        self.reported = phase, is_ready

        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        conditions = [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}]
        status = {"phase": phase, "conditions": conditions, "podIP": self.container.address, "podIPs": [{"ip": self.container.address}]}
        if self.uid in self.kubelet.pods:
            self.kubelet.api.request("PATCH", f"{self.path}/status", {"metadata": {"uid": self.uid}, "status": status})


class Kubelet:
    def __init__(self, api: ControlPlane) -> None:
        self.api = api
        self.pods: dict[str, Object] = {}
        self.workers: dict[str, PodWorker] = {}
        # Each new pod gets another address than its predecessor.
        self.free_numbers = deque(api.owner.net.numbers)
        self.stopping = threading.Event()
        self.threads: list[threading.Thread] = []
        self.failures: list[str] = []

        self.hosts = api.owner.directory / "hosts"
        self.hosts.touch()
        (api.owner.directory / "nsswitch.conf").write_text("hosts: files\n")
        self.register_machines()

        self.start_thread(self.synchronize)
        api.owner.cleanup.callback(self.stop)

    def start_thread(self, work: Callable[[], None]) -> None:
        def run() -> None:
            try:
                work()
            except Exception:
                self.failures.append(traceback.format_exc())
        thread = threading.Thread(target=run)
        thread.start()
        self.threads.append(thread)

    def stop(self) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join()

    def register_machines(self) -> None:
        resources = {"cpu": "64", "memory": "256Gi", "pods": "100"}
        status = {"capacity": resources, "allocatable": resources, "conditions": [{"type": "Ready", "status": "True"}]}
        for number in range(MACHINES):
            labels = {"kubernetes.io/hostname": f"machine-{number}", "topology.kubernetes.io/zone": f"zone-{number % 3}"}
            self.api.request("POST", "/api/v1/nodes", {"metadata": {"name": f"machine-{number}", "labels": labels}, "status": status})

        metadata = {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
        storage_class = {"metadata": metadata, "provisioner": "example.com/stand-in", "allowVolumeExpansion": True}
        self.api.request("POST", "/apis/storage.k8s.io/v1/storageclasses", storage_class)

    def synchronize(self) -> None:
        while not self.stopping.wait(TICK_SECONDS):
            self.provision_volumes()
            self.publish_names()

            self.pods = {pod["metadata"]["uid"]: pod for pod in self.api.items(f"{CORE}/pods") if "nodeName" in pod["spec"]}
            for uid in self.pods.keys() - self.workers.keys():
                self.workers[uid] = PodWorker(self, self.pods[uid], self.free_numbers.popleft())
                self.start_thread(self.workers[uid].run)
            for worker in self.workers.values():
                if worker.grace_seconds() is not None:
                    worker.deletion.set()

    def provision_volumes(self) -> None:
        for claim in self.api.items(f"{CORE}/persistentvolumeclaims"):
            if "volumeName" in claim["spec"]:
                continue
            reference = {key: claim["metadata"][key] for key in ("name", "namespace", "uid")}
            spec = {"claimRef": reference, "capacity": claim["spec"]["resources"]["requests"], "accessModes": claim["spec"]["accessModes"]}
            spec |= {"storageClassName": "local", "hostPath": {"path": "/unused"}}
            self.api.request("POST", "/api/v1/persistentvolumes", {"metadata": {"name": reference["uid"]}, "spec": spec})

    def publish_names(self) -> None:
        named = [(service, endpoint) for service, endpoint in self.api.endpoints() if "hostname" in endpoint]
        lines = [f"{endpoint['addresses'][0]} {endpoint['hostname']}.{service}.{NAMESPACE}.svc" for service, endpoint in named]
        with self.hosts.open("r+") as file:
            file.write("\n".join(["127.0.0.1 localhost", *sorted(lines)]).ljust(HOSTS_BYTES, "\n"))

    def worker(self, name: str) -> PodWorker:
        [uid] = [uid for uid, pod in self.pods.items() if pod["metadata"]["name"] == name]
        return self.workers[uid]
